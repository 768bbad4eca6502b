"""The log, the data directory and the snapshots of release 0.2.0 stay readable."""

import signal
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until
from tests.interop.intention_histories import ENTRIES, IXN
from tests.interop.test_mixed_builds import build_in, let_lead, quorum, restart
from tests.support.previous_build import OUTDATED, extract_previous

pytestmark = [pytest.mark.peer, pytest.mark.nightly]

SOURCES = [{"Name": "new", "Action": "allow"}, {"Name": "*", "Action": "deny"}]
ENTRY = {"Kind": "service-intentions", "Name": "db", "Sources": SOURCES}


def allowed(server: AgentProcess) -> set[str]:
    path = f"{IXN}/check?stale&destination=db&source="
    return {name for name in ("old", "new", "other") if server.get(path + name)["Allowed"]}


def test_an_upgrade_keeps_access_and_the_next_write_replaces_it(tmp_path: Path) -> None:
    previous = build_in(extract_previous(tmp_path, commit=OUTDATED).parent)
    with closing(Agents(tmp_path)) as agents:
        new, _, old = servers = quorum(agents, OURS, OURS, previous)

        def all_allow(*names: str) -> None:
            until(lambda: all(allowed(server) == set(names) for server in servers))

        let_lead(old)
        until(lambda: old.put(f"{IXN}/exact?source=old&destination=db", {"Action": "allow"}))
        old.put("/v1/config", ENTRY)
        snapshot = old.request("GET", "/v1/snapshot")[2]
        all_allow("old", "new")
        ready(restart(old, OURS, signal.SIGKILL))
        all_allow("old", "new")
        assert {row["Name"] for row in old.get(f"{ENTRIES}/db?stale")["Sources"]} == {
            "old",
            "new",
            "*",
        }
        until(lambda: new.put("/v1/config", ENTRY))
        all_allow("new")
        new.put("/v1/snapshot?access=restore", snapshot)
        all_allow("old", "new")
        until(lambda: new.request("DELETE", f"{IXN}/exact?source=old&destination=db")[0] == 200)
        all_allow("new")
