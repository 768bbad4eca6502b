"""The diagnosis of a peering whose other side runs Consul, and of one whose own leader does."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.current.test_current_peer_stream import let_lead
from tests.interop.agent_support import OURS, Agents, current, until
from tests.interop.peer_remedies import heal, problem_of, restore, snapshot_of
from tests.interop.peer_stream_support import Side, changes_arrive

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(600),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]


def test_the_printed_commands_repair_the_restore_of_an_acceptor_of_consul(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        acceptor = Side(agents, "east", current())
        dialer = Side(agents, "west", OURS)
        without_peering = snapshot_of(acceptor)
        token = acceptor.token()
        until(lambda: dialer.establish(token) or True)  # Consul's certificate may be late
        changes_arrive(acceptor, dialer, 1)

        # If a restore removes the peering, Consul terminates the open stream as for a deletion.
        restore(acceptor, without_peering)
        assert "restore" in problem_of(dialer, "terminated")["Reason"]
        heal(dialer, acceptor, "terminated")
        changes_arrive(acceptor, dialer, 2)

        dialer.servers[0].stop()  # so it misses the termination
        restore(acceptor, without_peering)
        dialer.servers[0].start()
        heal(dialer, acceptor, "unknown-at-peer")
        changes_arrive(acceptor, dialer, 3)

        with_old_secret = snapshot_of(acceptor)
        dialer.establish(acceptor.token())
        changes_arrive(acceptor, dialer, 4)
        restore(acceptor, with_old_secret)
        acceptor.servers[0].stop()  # Consul keeps the stream open if the peering still exists
        acceptor.servers[0].start()
        heal(dialer, acceptor, "secret-refused")


def test_a_leader_of_consul_says_only_whether_the_stream_is_up(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        acceptor = Side(agents, "east", OURS, current())
        dialer = Side(agents, "west", OURS)
        let_lead(acceptor, acceptor.servers[1])
        token = acceptor.token()
        problem_of(acceptor, "not-checked")
        until(lambda: dialer.establish(token) or True)
        changes_arrive(acceptor, dialer, 1)
        [peer] = acceptor.call("GET", "internal/peering-status")["Peers"]
        assert (peer["Connected"], peer["Imported"]) == (True, ["west"])
        dialer.servers[0].stop()
        problem_of(acceptor, "not-checked")
