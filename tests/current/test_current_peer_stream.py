"""The stream between our servers and Consul's, in both roles and in shared quorums. There is no Envoy."""

import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.current.roles_support import PROGRAMS, command_of
from tests.interop.agent_support import OURS, AgentProcess, Agents, current, until
from tests.interop.peer_stream_support import Side, changes_arrive, deletion_arrives

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(600),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]


@pytest.mark.parametrize("deleting", ["acceptor", "dialer"])
@pytest.mark.parametrize("programs", [PROGRAMS, PROGRAMS[::-1]], ids="-accepts-".join)
def test_the_life_of_a_peering(tmp_path: Path, programs: tuple[str, str], deleting: str) -> None:
    with closing(Agents(tmp_path)) as agents:
        acceptor = Side(agents, "east", command_of(programs[0]))
        dialer = Side(agents, "west", command_of(programs[1]))
        token = acceptor.token()
        until(lambda: dialer.establish(token) or True)  # Consul's certificate may be late
        changes_arrive(acceptor, dialer, 1)
        with pytest.raises(AssertionError, match="a new peering token must be generated"):
            dialer.establish(token)

        acceptor.rotate_ca(384)
        until(lambda: len(dialer.call("GET", "peering/peer")["PeerCAPems"]) == 2)
        dialer.establish(acceptor.token())
        acceptor.servers[0].stop()
        acceptor.servers[0].start()
        until(lambda: acceptor.state() == "ACTIVE")
        changes_arrive(acceptor, dialer, 2)
        deletion_arrives(*((acceptor, dialer) if deleting == "acceptor" else (dialer, acceptor)))


def test_consul_tolerates_the_pings_of_an_idle_stream(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        acceptor = Side(agents, "east", current())
        dialer = Side(agents, "west", OURS)
        token = acceptor.token()
        until(lambda: dialer.establish(token) or True)
        changes_arrive(acceptor, dialer, 1)
        time.sleep(70)  # four of its heartbeats, and more than our limit for silence
        assert dialer.servers[0].log().count("stream to a peer is open") == 1


@pytest.mark.parametrize("program", PROGRAMS)
def test_followers_of_a_shared_quorum_have_certificates_and_forward_the_token(
    tmp_path: Path, program: str
) -> None:
    with closing(Agents(tmp_path)) as agents:
        acceptor = Side(agents, "east", current(), OURS, OURS)
        dialer = Side(agents, "west", command_of(program))
        consul, ours, _ = acceptor.servers
        for port, (leader, follower) in enumerate([(consul, ours), (ours, consul)], start=1):
            let_lead(acceptor, leader)
            token = acceptor.token(ServerExternalAddresses=[f"{follower.address}:8503"])
            until(lambda: dialer.establish(token) or True)  # noqa: B023 - it is called immediately
            dialer.establish(acceptor.token())
            changes_arrive(acceptor, dialer, port)
        let_lead(acceptor, consul)
        changes_arrive(acceptor, dialer, 3)
        deletion_arrives(dialer, acceptor)


def let_lead(side: Side, server: AgentProcess) -> None:
    def leads() -> bool:
        rows = side.call("GET", "operator/raft/configuration")["Servers"]
        (row,) = (row for row in rows if row["Node"] == server.name)
        if not row["Leader"]:
            side.call("POST", f"operator/raft/transfer-leader?id={row['ID']}")
        return bool(row["Leader"])

    until(leads, interval_s=1.0)
