"""In each mode of `setup`, a dry run changes nothing, shows no secret, and lists the real run's steps."""

import asyncio
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.cli.main import main
from proconsul.host import raft_log, sockets, texts, unit_access, units
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.credentials import read_identity
from proconsul.host.setup import observation, preconditions, startup
from proconsul.raft.core.types import HardState, RaftOutput
from proconsul.raft.store import LmdbStore, LogStoreError
from proconsul.util.command_errors import CommandError
from tests.support.enrolment_support import Cluster, started_primary
from tests.unit.host.setup.test_untrusted_snapshots import save

HERE = ("-node=new", "-address=127.0.0.9")
SECRET = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[\w+/-]{43}")
"""Matches tokens, gossip keys, private keys and invitations."""

cluster = pytest.fixture(started_primary, name="cluster")


class FakeSystem:
    """A system whose files are below `root`. It records what would change users and units."""

    def __init__(
        self, root: Path, patch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        self.root = root
        self.effects = Mock()
        self._capsys = capsys
        self._plan: Sequence[HostAction] = ()
        (root / "units").mkdir(parents=True)
        patch.setattr(texts, "CONFIG_DIRECTORY", root / "config")
        patch.setattr(texts, "DATA_DIRECTORY", root / "data")
        patch.setattr(host, "UNIT_DIRECTORY", root / "units")
        patch.setattr(host, "PACKAGED_UNIT_DIRECTORY", root / "packaged")
        patch.setattr(host, "as_owner", nullcontext)
        for name in ("check_system", "check_port", "runs_systemd"):
            patch.setattr(host, name, Mock())
        for name in ("run", "create_users", "share_gateway_token"):
            patch.setattr(host, name, getattr(self.effects, name))
        patch.setattr(sockets, "create_directories", self.effects.create_directories)
        patch.setattr(sockets, "is_protected", Mock())
        patch.setattr(startup, "wait_until_ready", self.effects.wait_until_ready)
        patch.setattr(preconditions, "find_envoy", Mock())
        patch.setattr(unit_access, "check_envoy", Mock())
        patch.setattr(observation, "_primary_group", lambda _: None)
        patch.setattr(os, "fsync", lambda _: None)
        self.properties = {"ExecStart": f"{{ path={host.program()} ; }}"}
        patch.setattr(units, "show", lambda _, name: self.properties.get(name, ""))
        run = Executor.run

        def record(executor: Executor, plan: Sequence[HostAction]) -> None:
            self._plan = plan
            run(executor, plan)

        patch.setattr(Executor, "run", record)

    def files(self) -> dict[Path, tuple[int, bytes | None]]:
        """Returns the time of the last change, and the content. A directory has None."""
        paths = (self.root, *self.root.rglob("*"))
        return {
            path: (path.stat().st_ctime_ns, path.read_bytes() if path.is_file() else None)
            for path in paths
        }

    def dry_run(self, *options: str) -> list[str]:
        """Returns the printed steps."""
        before = (self.files(), len(self.effects.mock_calls))
        self._capsys.readouterr()
        status = main(["setup", "-dry-run", *options])
        output = "".join(self._capsys.readouterr())
        assert status == 0, output
        assert (self.files(), len(self.effects.mock_calls)) == before
        assert not SECRET.search(
            output.replace(str(self.root.parent), "").replace(host.program(), "")
        )
        return re.findall(r"(?m)^ *\d+\. (.*)", output)

    def compare(self, *options: str) -> str:
        """Checks a dry run against the real run that follows it. Returns the steps."""
        steps = self.dry_run(*options)
        before = self.files()
        assert main(["setup", *options]) == 0, self._capsys.readouterr()
        assert steps == list(filter(None, (action.describe() for action in self._plan)))
        differences = before.items() ^ self.files().items()
        changed = {path for path, (_, content) in differences if content is not None}
        assert changed, "the observer of changes needs its positive control"
        text = "\n".join(steps)
        for path in changed:
            is_data = path.is_relative_to(texts.DATA_DIRECTORY)
            assert str(texts.DATA_DIRECTORY if is_data else path) in text
        return text


@pytest.fixture
def system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> FakeSystem:
    return FakeSystem(tmp_path / "m", monkeypatch, capsys)


def test_a_first_server_and_its_changes_are_previewed(system: FakeSystem) -> None:
    assert "new federation" in system.compare(*HERE, "-role=server,gateway")
    assert "Stop the unit proconsul-gateway" in system.compare("-wan-address=192.0.2.1")
    assert "Stop the unit proconsul " in system.compare("-snapshots=false")


def test_the_files_of_an_own_ca_are_previewed(system: FakeSystem) -> None:
    options = (f"-output={system.root}/dc1", "-server=s1=10.0.0.1")
    assert "Create a CA" in system.compare(*options)
    assert system.dry_run(*options) == []
    for name in ("gossip.key", "s1.token", "ca-key.pem"):
        assert SECRET.search((system.root / "dc1" / name).read_text())
    (system.root / "dc1/s1.token").unlink()
    steps = system.compare(*options, "-server=s2=10.0.0.2", "-force")
    assert re.findall(r"Delete .*/dc1/(.*)", steps) == ["s1/agent.hcl", "s1/secrets.hcl"]


async def test_a_preview_of_a_join_or_of_other_roles_leaves_the_only_use_of_the_invitation(
    system: FakeSystem, cluster: Cluster
) -> None:
    for role, key in (("client", "a new key"), ("gateway", "its present key")):
        line = (await cluster.invite("dc1", role, uses=1)).encode()
        assert SECRET.search(line)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(asyncio, "run", Mock(side_effect=AssertionError("contacted a server")))
            system.dry_run(*HERE, "-join", line)
        assert key in await asyncio.to_thread(system.compare, *HERE, "-join", line)
    other = ["setup", HERE[1], "-node=other", f"-dir={system.root}/other", "-join", line]
    assert await asyncio.to_thread(main, other) == 1  # The real run has used it up.


@pytest.mark.ci
async def test_a_rebuild_is_previewed(system: FakeSystem, cluster: Cluster, tmp_path: Path) -> None:
    await cluster.invite()
    save(cluster, tmp_path / "last.snap", {})
    options = (*HERE, f"-from-snapshot={tmp_path}/last.snap")
    assert main(["setup", "-dry-run", *options, "-datacenter=dc2"]) == 1
    assert "use its CA" in await asyncio.to_thread(system.compare, *options)
    secrets = (system.root / "config/secrets.hcl").read_text()
    certificate, key = read_identity(system.root / "data")
    settings = system.root / "config/agent.hcl"
    settings.write_text(settings.read_text().replace('domain = "consul"', 'domain = "corp"'))
    shutil.rmtree(system.root / "data/raft")
    (system.root / "data/raft").mkdir()
    assert "raft.set-aside-TIME" in await asyncio.to_thread(system.compare, *options)
    assert (system.root / "config/secrets.hcl").read_text() == secrets
    renewed, kept = read_identity(system.root / "data")
    assert kept == key
    assert renewed != certificate
    assert 'domain = "corp"' in settings.read_text()


def test_a_preview_sees_state_that_only_the_log_has(system: FakeSystem) -> None:
    raft = system.root / "raft"
    with closing(LmdbStore(raft)) as log:
        log.write([RaftOutput(1, HardState(1))])
        with pytest.raises(LogStoreError):
            raft_log.has_state(raft, is_read_only=True)
    before = system.files()
    assert raft_log.has_state(raft, is_read_only=True)
    assert system.files() == before
    assert raft_log.has_state(raft)
    assert system.files() != before


def test_a_preview_fails_for_a_busy_port(system: FakeSystem) -> None:
    host.check_port.side_effect = CommandError("Cannot listen")
    with pytest.raises(AssertionError, match="Cannot listen"):
        system.dry_run(*HERE)


def test_the_secrets_of_the_first_start_are_deleted_only_when_the_agent_is_ready(
    system: FakeSystem,
) -> None:
    system.effects.wait_until_ready.side_effect = [CommandError("not ready"), None]
    assert (main(["setup", *HERE, "-wait=0"]), main(["setup"])) == (0, 1)
    before = system.files()
    assert main(["setup"]) == 0
    assert before.keys() - system.files().keys() == {system.root / "config/first-start.hcl"}


@pytest.mark.parametrize("name", [texts.SECRETS_FILE, texts.FIRST_START_FILE])
def test_damaged_secrets_fail_a_preview_and_do_not_stop_the_agent(
    system: FakeSystem, name: str
) -> None:
    assert main(["setup", *HERE, "-wait=0"]) == 0
    (system.root / "config" / name).write_text("acl {")
    with pytest.raises(AssertionError, match=f"failed to parse .*{name}"):
        system.dry_run("-snapshots=false")
    before = system.files()
    system.effects.reset_mock()
    assert main(["setup", "-snapshots=false"]) == 1
    assert (system.files(), system.effects.mock_calls) == (before, [])


def test_a_gateway_in_the_agents_group_needs_the_oldest_release_first(
    system: FakeSystem, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(observation, "_primary_group", lambda _: 7)
    assert main(["setup", *HERE, "-role=server,gateway"]) == 1
    assert "install proconsul 0.2.0" in capsys.readouterr().err
    assert not (system.root / "config/agent.hcl").exists()
