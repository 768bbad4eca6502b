"""A client that lost its data directory returns under its name, at another address."""

import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, Agents, ready, until

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8"),
    pytest.mark.ci,
]


def test_a_moved_client_takes_over_its_node_with_the_new_id_and_address(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        server = agents.server(OURS, "s1")
        ready(agents.client(OURS, "killed", server, node_name="c1")).stop()
        returned = agents.client(OURS, "returned", server, node_name="c1", service={"name": "web"})
        node_id = until(lambda: returned.get("/v1/agent/self"))["Config"]["NodeID"]
        # Less than the 30 s after which memberlist gives away the name of a dead member.
        (row,) = until(lambda: server.get("/v1/health/service/web?passing"), timeout_s=25)
        assert (row["Node"]["ID"], row["Node"]["Address"]) == (node_id, returned.address)
        assert server.members()["c1"] == 1
