"""Only data whose migration to 0.2.0 is unfinished are refused, and they stay as they are."""

from contextlib import nullcontext
from copy import replace
from pathlib import Path

import pytest

from proconsul.cluster import membership_file, tls_files, unfinished_migration
from proconsul.cluster.unfinished_migration import check_directory, check_snapshot
from proconsul.domain.enrolment.agent_ca import AgentName, AgentRecord
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS, ListedMachine
from tests.sim.federation.layouts import one_server, starts_from
from tests.support.simulation.federation import Federation
from tests.support.trust_values import TRUST

NAME = AgentName("dc2", "s1", True)
IMPORTED = ListedMachine("dc2", "s1", "key", "enrolment", ("server",))
MESSAGE = "whose migration to proconsul 0.2.0 is unfinished"


@pytest.mark.parametrize(
    ("content", "has_listing", "is_refused"),
    [
        (None, False, True),
        (Membership.of(TRUST), False, True),
        (Membership.of(IMPORTED), True, True),
        (Membership.of(IMPORTED, UNLISTED_KEYS), False, False),
        (Membership.of(TRUST), True, False),
        (None, True, False),
        ("damaged", False, False),
    ],
)
def test_a_directory_is_refused_only_with_a_trace_of_an_earlier_build(
    tmp_path: Path, content: Membership | str | None, has_listing: bool, is_refused: bool
) -> None:
    check_directory(tmp_path, "dc2")
    tls_files.create_first(tmp_path, NAME)
    (tmp_path / membership_file.NAME).unlink()
    if isinstance(content, Membership):
        membership_file.write(tmp_path, content)
    elif content:
        (tmp_path / membership_file.NAME).write_text(content)
    if not has_listing:
        tls_files.write_listing(tmp_path, None)
    with pytest.raises(DomainError, match=f"dc2 {MESSAGE}") if is_refused else nullcontext():
        check_directory(tmp_path, "dc2")


def test_a_snapshot_is_refused_only_with_a_trace_of_an_earlier_build() -> None:
    agents = [AgentRecord(NAME, ("key",), 0)]
    check_snapshot(Membership(), [])
    check_snapshot(Membership.of(TRUST), agents)
    check_snapshot(Membership.of(TRUST, IMPORTED, UNLISTED_KEYS), agents)
    for record in (Membership(), Membership.of(TRUST, IMPORTED)):
        with pytest.raises(DomainError, match=f"dc2 {MESSAGE}"):
            check_snapshot(record, agents)


@starts_from(one_server)
def test_a_restore_a_rebuild_and_a_start_refuse_and_change_nothing(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in s1.data.rglob("*") if path.is_file()}

    s1 = federation["s1"]
    imported = replace(IMPORTED, datacenter="dc1", node="old", roles=("client",))
    s1.wait(s1.agent.core.server.context.membership.commit(imported), unit="agent")
    federation.sleep(5)
    snapshot = federation.snapshot("dc1")
    s1.run(f"snapshot restore {snapshot}")
    s1.run("kv put kept yes")
    # A record never loses its mark, so the check looks for another one.
    monkeypatch.setattr(
        unfinished_migration, "UNLISTED_KEYS", replace(UNLISTED_KEYS, subject="other")
    )
    assert f"dc1 {MESSAGE}" in s1.try_run(f"snapshot restore -force {snapshot}").output
    assert "yes" in s1.run("kv get kept")
    s1.stop("agent", "gateway")
    before = files()
    s1.start("agent")
    federation.sleep(5)
    assert not s1.try_run("members")
    assert files() == before
    s1.stop("agent")
    successor = federation.machine("dc1", "s2", "server")
    assert f"dc1 {MESSAGE}" in successor.set_up(f"-from-snapshot {snapshot}").output
