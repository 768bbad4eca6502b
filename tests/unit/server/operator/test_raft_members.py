"""Raft's members follow gossip's, on a Raft that only records."""

from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from proconsul.cluster.server_members import server_of, servers_of
from proconsul.cluster.server_meta import SERVERS_MAX
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.server.operator.raft_members import RaftMembers
from proconsul.server.peers.tags import server_tags
from proconsul.settings.raft import DEFAULT_AUTOPILOT
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage
from tests.support.configs import changed
from tests.support.server_support import server_config


def _member(name: str, status: MemberStatus = MemberStatus.ALIVE, **tags: str) -> Member:
    known = server_tags(server_config(name), wan=False)
    return Member(name, ("127.0.0.1", 8301), {**known, **tags}, status, 1, 5, 2, 2, 5, 4)


def _peer(member: Member, suffrage: Suffrage = Suffrage.VOTER) -> RaftPeer:
    port = member.tags["port"]
    return RaftPeer(suffrage, member.tags["id"], f"127.0.0.1:{port}")


class _Server:
    """What `RaftMembers` uses of a server; s1 is itself."""

    def __init__(self, members: list[Member], peers: list[RaftPeer]) -> None:
        config = server_config("s1")
        # Its address is what it was started with.
        advertised = ("127.0.0.1", int(members[0].tags["port"]))
        self.config = changed(config, rpc_advertise=advertised)
        self.autopilot_config = DEFAULT_AUTOPILOT
        self.done: list[tuple[str, str]] = []
        self.peers = peers
        self.error: Exception | None = None
        self.lan = SimpleNamespace(members=lambda: members, responds=AsyncMock(return_value=False))
        self.wan = None
        self.store = SimpleNamespace(autopilot=lambda: SimpleNamespace(value=self.autopilot_config))
        self.raft = SimpleNamespace(
            configuration=lambda: (Configuration(tuple(peers)), 1),
            remove_server=self._change("remove"),
            add_nonvoter=self._change("add"),
            add_voter=self._change("promote"),
        )

    def _change(self, what: str) -> Any:
        async def change(server_id: str, address: Any = "", *_: Any) -> int:
            if self.error is not None:
                raise self.error
            self.done.append((what, server_id))
            if what == "add":
                self.peers[:] = [
                    replace(peer, address=address) if peer.id == server_id else peer
                    for peer in self.peers
                ]
            return 1

        return change


def _meta(member: Member) -> Any:
    meta = server_of(member)
    assert meta is not None
    return meta


def _rules(server: _Server) -> RaftMembers:
    return RaftMembers(server.config, server.raft, server.lan)  # type: ignore[arg-type]


async def test_servers_join_once_and_move() -> None:
    one = _member("s1")
    two = _member("s2")
    three = _member("s3")
    moved = _member("s2", port="9999")
    server = _Server([one, two, three], [_peer(one), _peer(two)])
    rules = _rules(server)
    await rules.joined(_meta(one))
    await rules.joined(_meta(two))
    assert server.done == []
    await rules.joined(_meta(three))
    await rules.joined(_meta(moved))
    assert server.done == [("add", three.tags["id"]), ("add", two.tags["id"])]


async def test_two_in_bootstrap_mode_do_not_mix() -> None:
    one = _member("s1", bootstrap="1")
    two = _member("s2", bootstrap="1")
    server = _Server([one, two], [_peer(one)])
    await _rules(server).joined(_meta(two))
    assert server.done == []


async def test_a_server_that_left_or_was_reaped_is_removed_but_never_by_itself() -> None:
    one = _member("s1")
    two = _member("s2")
    server = _Server([one], [_peer(one), _peer(two)])
    rules = _rules(server)
    await rules.gone(_meta(two).id)
    await rules.gone("stranger")
    await rules.gone(one.tags["id"])
    assert server.done == [("remove", two.tags["id"])]


async def test_a_server_that_comes_to_the_address_of_another_takes_its_place() -> None:
    one = _member("s1")
    two = _member("s2")
    three = _member("s3", port=two.tags["port"])
    server = _Server([one, three], [_peer(one), _peer(two)])
    await _rules(server).joined(_meta(three))
    assert server.done == [("remove", two.tags["id"]), ("add", three.tags["id"])]


async def test_a_server_that_moved_away_keeps_its_vote_when_another_comes_to_its_address() -> None:
    one = _member("s1")
    two = _member("s2")
    three = _member("s3")
    moved = _member("s2", port="9999")
    successor = _member("s3", port=two.tags["port"])
    server = _Server([one, moved, successor], [_peer(one), _peer(two), _peer(three)])
    await _rules(server).joined(_meta(successor))
    assert server.done == [("add", two.tags["id"]), ("add", three.tags["id"])]


@pytest.mark.parametrize("is_back", [True, False])
async def test_servers_that_change_places_both_keep_their_votes(*, is_back: bool) -> None:
    one = _member("s1")
    two = _member("s2")
    three = _member("s3")
    old_two = _peer(two)
    old_three = _peer(three)
    moved = _member("s3", port=two.tags["port"])
    other = _member("s2", port=three.tags["port"])
    if not is_back:
        other = replace(two, status=MemberStatus.FAILED)
    server = _Server([one, other, moved], [_peer(one), old_two, old_three])
    await _rules(server).joined(_meta(moved))
    addresses = {peer.id: peer.address for peer in server.peers}
    assert len(addresses) == 3
    assert addresses[three.tags["id"]] == old_two.address
    if is_back:
        assert addresses[two.tags["id"]] == old_three.address
    assert {what for what, _ in server.done} == {"add"}


async def test_a_server_at_the_address_of_one_that_seems_alive_waits_until_gossip_knows() -> None:
    one = _member("s1")
    two = _member("s2")
    three = _member("s3")
    moved = _member("s3", port=two.tags["port"])
    server = _Server([one, two, moved], [_peer(one), _peer(two), _peer(three)])
    await _rules(server).joined(_meta(moved))
    assert server.done == []


async def test_a_leader_that_moved_corrects_its_own_address() -> None:
    first = _member("s1")
    server = _Server([first], [RaftPeer(Suffrage.VOTER, first.tags["id"], "10.0.0.9:8300")])
    await _rules(server).joined(_meta(first))
    assert server.done == [("add", first.tags["id"])]


@pytest.mark.parametrize("status", [MemberStatus.LEFT, MemberStatus.FAILED])
async def test_a_server_under_a_new_name_is_not_removed_for_its_old_one(
    status: MemberStatus,
) -> None:
    first = _member("s1")
    old = _member("s2", status)
    new = replace(old, name="renamed", status=MemberStatus.ALIVE)
    server = _Server([first, new, old], [_peer(first), _peer(new)])
    await _rules(server).gone(_meta(old).id)
    assert server.done == []
    assert [m.name for m, _ in servers_of([new, old, first])] == [
        "renamed",
        "s1",
    ]


async def test_raft_gets_no_more_servers_than_the_limit_but_known_ones_may_move() -> None:
    members = [_member("s1", id=f"id-{n}", port=str(n + 1)) for n in range(SERVERS_MAX)]
    server = _Server(members, [_peer(member) for member in members])
    raft_members = RaftMembers(server.config, server.raft, server.lan)  # type: ignore[arg-type]
    for server_id in ("stranger", "id-7"):
        meta = server_of(_member("s2", id=server_id, port="9000"))
        assert meta is not None
        await raft_members.joined(meta)
    assert server.done == [("add", "id-7")]
