"""Two whole servers peer with each other on their default ports. tests/unit/peering has the details."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, Agents, until
from tests.interop.peer_stream_support import Side, changes_arrive, deletion_arrives

pytestmark = pytest.mark.ci


def test_a_peering_carries_services_both_ways_and_survives_a_restart(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        acceptor = Side(agents, "east", OURS)
        dialer = Side(agents, "west", OURS)
        dialer.establish(acceptor.token())
        changes_arrive(acceptor, dialer, 1)

        acceptor.servers[0].stop()
        until(lambda: dialer.state() == "FAILING")
        acceptor.servers[0].start()
        until(lambda: acceptor.state() == "ACTIVE")
        changes_arrive(acceptor, dialer, 2)
        deletion_arrives(acceptor, dialer)
