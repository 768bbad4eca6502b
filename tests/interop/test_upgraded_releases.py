"""A real server starts from the directories that earlier code has written, and restores its snapshots."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from proconsul.cluster import membership_file
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS
from scripts.release_fixture import WORKPLACE
from tests.interop.agent_support import OURS, AgentProcess, Agents, until
from tests.support.previous_build import extract_previous
from tests.support.stored_releases import (
    NAMES,
    NEEDS_STEP,
    lost,
    management_token,
    old_responses,
    unpack,
)

pytestmark = pytest.mark.ci

ROOTS = "/v1/connect/ca/roots"
"""A server renews the roots when they are old, so only the test without a clock compares them."""
RELEASE_0_2_0 = "ebf0695aa"


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path / "agents")) as made:
        yield made


class StoredServer:
    """The server of a fixture, in another directory and at another address."""

    def __init__(self, agents: Agents, name: str, directory: Path) -> None:
        self.directory = unpack(name, directory)
        self.token = management_token(directory)
        self.agent: AgentProcess = agents.make(OURS, "s1", data_dir=str(directory / "data"))
        for path in directory.glob("config/*.*"):
            text = path.read_text().replace(str(WORKPLACE), str(directory))
            path.write_text(text.replace('"127.0.0.1"', f'"{self.agent.address}"'))
        local = directory / "config/local.json"
        local.write_text(json.dumps(json.loads(local.read_text()) | {"ports": {"grpc": -1}}))

    def start(self, command: tuple[str, ...] = OURS) -> None:
        self.agent.stop()
        self.agent.command = command
        self.agent.start(f"-config-dir={self.directory / 'config'}")

    def target(self, path: str) -> str:
        return f"{path}{'&' if '?' in path else '?'}token={self.token}"

    def get(self, path: str) -> Any:
        return self.agent.get(self.target(path))

    def losses(self, source: str) -> list[str]:
        responses = old_responses(self.directory, source).items()
        return [
            loss
            for path, old in responses
            if path != ROOTS
            for loss in lost(old, self.get(path), path)
        ]

    def wait_for(self, source: str) -> None:
        until(lambda: self.losses(source), accept=lambda losses: not losses)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name == "0.3.0" else pytest.mark.nightly)
        for name in NAMES
        if name != NEEDS_STEP
    ],
)
def test_a_server_has_all_old_data_accepts_writes_and_restores_the_old_snapshot(
    agents: Agents, tmp_path: Path, name: str
) -> None:
    server = StoredServer(agents, name, tmp_path)
    server.start()
    server.wait_for("data")
    assert server.get("/v1/agent/service/cache")["Port"] == 6379
    until(lambda: server.agent.put(server.target("/v1/kv/app/new"), "value"))
    if name == "0.3.0":
        (site,) = server.get("/v1/internal/federation/history")["Sites"]
        assert "a gateway on gw1 is critical" in [entry["Reason"] for entry in site["Entries"]]
    snapshot = (tmp_path / "backup.snap").read_bytes()
    server.agent.put(server.target("/v1/snapshot?access=restore"), snapshot)
    server.wait_for("backup.snap")
    assert not list(tmp_path.rglob("*unreadable*"))


@pytest.mark.nightly
def test_data_from_before_the_membership_record_open_after_a_step_through_0_2_0(
    agents: Agents, tmp_path: Path
) -> None:
    source = extract_previous(tmp_path, commit=RELEASE_0_2_0)
    server = StoredServer(agents, NEEDS_STEP, tmp_path)
    server.start()
    assert server.agent.wait_exit() != 0
    assert "Use these data with 0.2.0" in server.agent.log()
    server.start(("env", f"PYTHONPATH={source}", *OURS))
    until(lambda: server.get("/v1/operator/machines")["Complete"])
    until(lambda: UNLISTED_KEYS.id in membership_file.read(tmp_path / "data").revocations)
    server.start()
    server.wait_for("data")
    assert [row["Node"] for row in server.get("/v1/operator/machines")["Machines"]] == ["s1"]
