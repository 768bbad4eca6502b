"""Which hints count, with servers that respond as a test says (docs/design/gossip.md)."""

import asyncio
from collections.abc import AsyncIterator
from copy import replace

import pytest

from proconsul.cluster.server_members import server_of
from proconsul.gossip.core.serf import Member, MemberEvent, MemberStatus
from proconsul.gossip.core.serf import MemberEventKind as Kind
from proconsul.rpc.dialer import Destination
from proconsul.server.verification.members import INCUMBENT_S, REFUTED_S, VerifiedMembers
from proconsul.server.verification.queue import IN_FLIGHT_MAX
from proconsul.server.verification.verifier import VerifiedServer
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import RaftPeer, Suffrage

pytestmark = pytest.mark.virtual_time


def server(name: str, host: str, **tags: str) -> Member:
    common = {"role": "consul", "dc": "dc1", "build": "1.16.4", "port": "8300", "vsn": "2"}
    return Member(name, (host, 8301), common | {"id": f"id-{name}"} | tags, MemberStatus.ALIVE)


S2 = server("s2", "10.0.0.2")
CONSUL = server("s3", "10.0.0.3")
LEFT = replace(S2, status=MemberStatus.LEFT)


class Lan:
    """Stands in for the pool and the verifier of s1."""

    def __init__(self) -> None:
        self.hints: dict[str, Member] = {}
        self.hosts = {"10.0.0.2": S2}
        self.dials = 0
        self.events: list[Kind] = []
        self.member = self.hints.get
        self.local = lambda: server("s1", "10.0.0.1")
        self.verified = VerifiedMembers(self, self, bool, lambda e: self.events.append(e.kind))

    async def verify(self, to: Destination, hint: Member | None) -> VerifiedServer:
        self.dials += 1
        if own := self.hosts.get(to.address[0]):
            return VerifiedServer(own, server_of(own), True)
        if hint and to.address[0] == CONSUL.address[0]:
            return VerifiedServer(hint, server_of(hint), False)
        await asyncio.sleep(3)
        raise ProconsulError("timeout")

    async def gossip(self, *hints: Member, wait_s: float = 10) -> None:
        self.hints.update((hint.name, hint) for hint in hints)
        self.verified.hinted(MemberEvent(Kind.UPDATE, hints))
        await asyncio.sleep(wait_s)


@pytest.fixture
async def lan() -> AsyncIterator[Lan]:
    lan = Lan()
    await lan.gossip(S2)
    yield lan
    await lan.verified.aclose()


async def test_a_server_that_agrees_with_gossip_is_asked_once(lan: Lan) -> None:
    await asyncio.sleep(3600)
    assert (lan.dials, lan.events, lan.verified.is_settled) == (1, [Kind.JOIN], True)


async def test_a_silent_server_keeps_its_tags_and_is_not_revived(lan: Lan) -> None:
    lan.hosts.clear()
    await lan.gossip(LEFT)
    await lan.gossip(server("s2", "10.0.0.2", build="1.8.7"))
    assert lan.verified.member("s2") == LEFT


async def test_a_refuted_leave_does_not_turn_a_reboot_into_a_removal(lan: Lan) -> None:
    await lan.gossip(LEFT)
    lan.hosts.clear()
    await asyncio.sleep(REFUTED_S / 2)
    assert lan.events == [Kind.JOIN, Kind.FAILED]
    await asyncio.sleep(REFUTED_S)
    assert lan.events == [Kind.JOIN, Kind.FAILED, Kind.LEAVE]


async def test_a_server_becomes_a_client_only_once_its_port_is_silent(lan: Lan) -> None:
    await lan.gossip(client := server("s2", "10.0.0.2", role="node"))
    assert lan.verified.member("s2") == S2
    lan.hosts.clear()
    await asyncio.sleep(2 * REFUTED_S)
    assert lan.verified.member("s2") == client


async def test_a_relay_to_consul_takes_neither_the_name_nor_the_id_of_our_server(lan: Lan) -> None:
    await lan.gossip(CONSUL, server("s2", "10.0.0.3"), server("x", "10.0.0.3", id="ID-S2"))
    assert [row.member for row in lan.verified.servers()] == [S2, CONSUL]


async def test_a_peer_of_raft_is_found_without_gossip_if_it_has_that_id(lan: Lan) -> None:
    lan.hosts["10.0.0.4"] = s4 = server("s4", "10.0.0.4")
    assert not await lan.verified.responds(RaftPeer(Suffrage.VOTER, "other", "10.0.0.4:8300"))
    assert await lan.verified.responds(RaftPeer(Suffrage.VOTER, "id-s4", "10.0.0.4:8300"))
    assert lan.verified.member("s4") == s4


@pytest.mark.parametrize("name", ["s2", "renamed"])
async def test_a_copy_counts_only_once_the_original_is_silent(lan: Lan, name: str) -> None:
    lan.hosts["10.0.0.7"] = copy = server(name, "10.0.0.7", id="id-s2")
    await lan.gossip(copy)
    assert [row.member for row in lan.verified.servers()] == [S2]
    del lan.hosts["10.0.0.2"]
    await asyncio.sleep(5)
    assert lan.verified.member(name) == copy


async def test_thousands_of_invented_servers_do_not_delay_a_known_one(lan: Lan) -> None:
    del lan.hosts["10.0.0.2"]
    lan.hosts["10.0.0.7"] = moved = server("s2", "10.0.0.7")
    await lan.gossip(
        *(server(f"x{n}", "10.0.0.9") for n in range(2000)), moved, wait_s=INCUMBENT_S + 0.1
    )
    assert (lan.verified.member("s2"), lan.dials) == (moved, 3 + IN_FLIGHT_MAX)
