"""Reads `federation status` on one side of a peering, and runs the commands that it gives."""

import shutil
from typing import Any

from proconsul.domain.federation.remedies import OUR_NAME, PEERING_TOKEN
from tests.interop.acl_support import MASTER, acl_ready
from tests.interop.agent_support import AgentProcess, until
from tests.interop.peer_stream_support import Side


def problem_of(side: Side, cause: str) -> Any:
    """Waits until this is the first cause in the status, which then must not be healthy."""

    def find() -> Any:
        report = side.call("GET", "internal/federation-status")
        first = report["Peering"]["Peers"][0]["Problems"][:1]
        assert [problem["Cause"] for problem in first] == [cause]
        assert not report["Healthy"]
        return first[0]

    return until(find)


def heal(side: Side, other: Side, cause: str) -> None:
    """Runs the commands of the remedy up to the first `establish`, and waits until both sides are healthy."""
    values = {OUR_NAME: "peer"}
    for step in problem_of(side, cause)["Steps"]:
        if step["Action"] == "run":
            server = (other if step.get("Peer") else side).servers[0]
            output = run(server, *(values.get(word, word) for word in step["Argv"][1:]))
            values[PEERING_TOKEN] = output.strip()
            if "establish" in step["Argv"]:
                break
    sides = [each for each in (side, other) if each.servers[0].ours]
    until(lambda: all(each.call("GET", "internal/federation-status")["Healthy"] for each in sides))


def run(server: AgentProcess, group: str, name: str, *arguments: str, status: int = 0) -> str:
    """Returns the output of a command, which has to end with this status."""
    result = server.cli(server.command, group, name, "-token", MASTER, *arguments)
    assert result[0] == status, result
    return result[1]


def snapshot_of(side: Side) -> bytes:
    return side.servers[0].request("GET", f"/v1/snapshot?token={MASTER}")[2]


def restore(side: Side, snapshot: bytes, *, into_new_server: bool = False) -> None:
    server = side.servers[0]
    if into_new_server:
        server.stop()
        shutil.rmtree(server.path / "data")
        acl_ready(server.start())
    assert server.request("PUT", f"/v1/snapshot?access=restore&token={MASTER}", snapshot)[0] == 200
