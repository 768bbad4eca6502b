"""When `operator raft recover` may give up the writes of other servers."""

import json
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.cli.main import main
from proconsul.domain.errors import DomainError
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.quorum_recovery import check_recovery
from proconsul.domain.operator.standing import COPIED, EMPTY, ListedServer, StandingReport
from proconsul.host import system as host
from proconsul.host.recovery.quorum import restart
from proconsul.raft.core.types import SnapshotMeta
from proconsul.raft.recovery import seed
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.util.command_errors import CommandError
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage

VOTERS = tuple(ListedServer(name, f"{name}:8300") for name in ("s1", "s2", "s3"))


def report(name: str, **fields: Any) -> StandingReport:
    usual = {"lineage": Lineage("ours"), "last_term": 2, "last_index": 10, "servers": VOTERS}
    return StandingReport(name, name, f"{name}:8300", **usual | fields)


@pytest.mark.parametrize(
    ("other", "refusal"),
    [
        (report("s2", leader="s3:8300"), "has a leader at s3"),
        (report("s2", last_index=11, disk=COPIED), "s2 has later writes"),
        (report("s2", last_term=3, last_index=9), "s2 has later writes"),
        (report("s2", last_index=1, lineage=Lineage("ours", 1, "new")), "s2 has later writes"),
        (report("s2"), "can elect a leader"),
    ],
)
def test_a_needless_loss_has_to_be_forced(other: StandingReport, refusal: str) -> None:
    with pytest.raises(DomainError, match=refusal):
        check_recovery(report("s1"), [other], is_forced=False)
    check_recovery(report("s1"), [other], is_forced=True)


@pytest.mark.parametrize(
    "other",
    [
        report("s2", disk=EMPTY, last_term=0, last_index=0),
        report("s2", disk=COPIED),
        report("s2", last_index=11, is_quarantined=True),
        report("s2", leader="s2:8300", last_index=99, lineage=Lineage("theirs")),
    ],
)
def test_the_best_log_of_a_cluster_without_a_quorum_is_recovered(other: StandingReport) -> None:
    check_recovery(report("s1"), [other], is_forced=False)


def test_an_empty_server_is_not_even_recovered_by_force() -> None:
    with pytest.raises(DomainError, match="no state"):
        check_recovery(report("s1", last_index=0), [], is_forced=True)


@pytest.mark.parametrize(("flags", "refusal"), [([], "agent is stopped"), (["-force"], "no state")])
def test_a_stopped_server_needs_force_and_state(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], flags: list[str], refusal: str
) -> None:
    LmdbStore(tmp_path / "raft").close()
    assert main(["operator", "raft", "recover", f"-data-dir={tmp_path}", *flags]) == 1
    assert refusal in capsys.readouterr().err
    assert not (tmp_path / "raft/peers.json").exists()


def test_a_stopped_server_gives_the_others_up_only_without_dry_run(tmp_path: Path) -> None:
    raft = tmp_path / "raft"
    members = Configuration(tuple(RaftPeer(Suffrage.VOTER, name, f"{name}:8300") for name in "ab"))
    with closing(LmdbStore(raft)) as log:
        seed(log, FileSnapshotStore(raft), SnapshotMeta(1, 1, members, 1), [b""], 1)
    (tmp_path / "node-id").write_text("b")
    command = ["operator", "raft", "recover", f"-data-dir={tmp_path}", "-force"]
    assert main([*command, "-dry-run"]) == 0
    assert not (raft / "peers.json").exists()
    assert main(command) == 0
    assert [peer["id"] for peer in json.loads((raft / "peers.json").read_text())] == ["b"]


def test_a_replica_that_differs_is_not_recovered() -> None:
    with pytest.raises(DomainError, match="differs"):
        check_recovery(report("s1", is_quarantined=True), [], is_forced=False)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_does_not_work_in_a_directory_that_others_can_replace(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    LmdbStore(tmp_path / "raft").close()
    tmp_path.chmod(0o770)
    assert main(["operator", "raft", "recover", f"-data-dir={tmp_path}", "-force"]) == 1
    assert "could have put links there" in capsys.readouterr().err


def test_a_concurrent_recovery_is_refused_even_with_force() -> None:
    own = report("s1", is_recovering=True)
    check_recovery(own, [report("s2")], is_forced=True)
    with pytest.raises(DomainError, match="is running on s2"):
        check_recovery(own, [report("s2", is_recovering=True)], is_forced=True)


def test_the_command_fails_if_its_server_leads_at_first_and_then_yields(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def responses() -> Iterator[object]:
        yield ["s1:8300"]
        (tmp_path / "raft.set-aside-1").mkdir()
        while True:
            yield ["s1:8300", "s2:8300"]

    monkeypatch.setattr(host, "run", Mock())
    machine = Mock()
    machine.client().status.peers.side_effect = responses()
    with pytest.raises(CommandError, match=r"has replaced this one.*raft\.set-aside-1"):
        restart(machine, tmp_path / "raft", [report("s2")])
    restart(machine, tmp_path / "raft", [report("s2")])  # An earlier directory does not count.
