"""A server that has the former address of another member still counts only once."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack
from functools import partial
from itertools import combinations_with_replacement
from unittest.mock import AsyncMock

import pytest

from proconsul.net.stream import PushStream, StreamError
from proconsul.raft.core.types import RaftError
from proconsul.raft.identity import RaftIdentity
from proconsul.raft.node import NodeConfig, RaftNode
from proconsul.raft.snapshots import MemorySnapshotStore
from proconsul.raft.store import MemoryStore
from proconsul.raft.transport import Transport
from proconsul.runtime.scope import TaskScope
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage
from tests.support.memory_stream import memory_pair
from tests.unit.raft.raft_support import FAST, Recorder, soon

pytestmark = pytest.mark.virtual_time

NAMES = "abcde"
NEW = "new"
PEERS = tuple(RaftPeer(Suffrage.VOTER, name, f"{name}:1") for name in NAMES)
ELECTIONS_S = 15.0


class _Cluster:
    """Five voters and a new server. `routes` says which of them a connection for each one reaches."""

    def __init__(self, scope: TaskScope) -> None:
        self._scope = scope
        self._streams: list[PushStream] = []
        self.routes: dict[str, str] = {}
        self.leadership: list[bool] = []
        self.nodes = {
            name: RaftNode(
                NodeConfig(name, f"{name}:1", FAST), Recorder(), Transport(partial(self._open, name)),
                MemoryStore(), MemorySnapshotStore(), on_leadership=self.leadership.append, seed=seed,
            )
            for seed, name in enumerate((*NAMES, NEW))
        }  # fmt: skip

    async def _open(
        self, sender: str, server_id: str | None, address: str, deadline: float
    ) -> PushStream:
        if sender not in self.routes.values() or server_id not in self.routes:
            raise StreamError("no route")
        near, far = memory_pair()
        self._streams.append(near)
        _ = self._scope.spawn("serve", self.nodes[self.routes[server_id]].serve(far))
        return near

    def reroute(self, names: Iterable[str], reached: Iterable[str]) -> None:
        """Closes all connections. Servers that are not in `reached` are cut off."""
        self.routes = dict(zip(names, reached, strict=True))
        while self._streams:
            self._streams.pop().abort()

    async def elect(self) -> list[str]:
        """Connects all servers, and returns their names with the leader first."""
        self.reroute(NAMES, NAMES)
        await asyncio.sleep(ELECTIONS_S)
        names = sorted(NAMES, key=lambda name: not self.nodes[name].is_leader)
        await self.nodes[names[0]].barrier(soon())
        return names


@pytest.fixture
async def cluster() -> AsyncIterator[_Cluster]:
    async with TaskScope("network") as scope, AsyncExitStack() as stack:
        made = _Cluster(scope)
        for node in made.nodes.values():
            await node.start()
            stack.push_async_callback(node.aclose)
        for name in NAMES:
            await made.nodes[name].bootstrap(PEERS)
        yield made


@pytest.mark.parametrize("heirs", list(combinations_with_replacement("ab", 3)), ids="".join)
async def test_two_of_five_elect_nobody(cluster: _Cluster, heirs: tuple[str, ...]) -> None:
    cluster.reroute(NAMES, ("a", "b", *heirs))
    await asyncio.sleep(ELECTIONS_S)
    assert cluster.leadership == []


async def test_two_of_five_commit_nothing(cluster: _Cluster) -> None:
    leader, follower, gone, *_ = await cluster.elect()
    cluster.reroute((leader, follower, gone), (leader, follower, follower))
    with pytest.raises(RaftError):
        await cluster.nodes[leader].apply(b"write", soon())


async def test_two_of_five_confirm_no_read(cluster: _Cluster) -> None:
    leader, follower, gone, *_ = await cluster.elect()
    cluster.reroute((leader, follower, gone), (leader, follower, follower))
    with pytest.raises(RaftError):
        await cluster.nodes[leader].verify_leader(soon())


@pytest.mark.parametrize("heir", [0, 1], ids=["the leader", "a follower"])
async def test_the_leader_stays_and_finds_a_server_whose_address_was_taken(
    cluster: _Cluster, heir: int
) -> None:
    *present, moved = names = await cluster.elect()
    leader = cluster.nodes[names[0]]
    cluster.reroute(names, (*present, present[heir]))
    await asyncio.sleep(ELECTIONS_S)
    await leader.apply(b"write", soon())
    cluster.routes[moved] = moved  # the connections stay open
    await asyncio.sleep(ELECTIONS_S)
    assert cluster.nodes[moved].applied_index == leader.applied_index
    assert cluster.leadership == [True]


@pytest.mark.parametrize("heir", [0, 1], ids=["the leader", "a follower"])
async def test_no_snapshot_goes_to_the_wrong_server(
    cluster: _Cluster, heir: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    *present, moved = names = await cluster.elect()
    leader = cluster.nodes[names[0]]
    monkeypatch.setattr(cluster.nodes[present[heir]], "install", install := AsyncMock())
    cluster.reroute(names, (*present, present[heir]))
    await asyncio.gather(*(leader.apply(b"write", soon()) for _ in range(2 * FAST.trailing_logs)))
    await leader.snapshot()
    await asyncio.sleep(ELECTIONS_S)
    cluster.routes[moved] = moved
    await asyncio.sleep(ELECTIONS_S)
    assert cluster.nodes[moved].stats()["last_snapshot_index"] != "0"
    install.assert_not_called()


async def test_a_new_server_does_not_vote_beside_the_member_whose_address_it_has(
    cluster: _Cluster,
) -> None:
    """The other three are a quorum, so a write that only this side knew would be lost."""
    leader, follower, moved, *_ = await cluster.elect()
    cluster.reroute((leader, follower, moved), (leader, follower, NEW))
    with pytest.raises(RaftError):
        await cluster.nodes[leader].apply(b"write", soon())


@pytest.mark.parametrize(
    ("servers", "responder_id"),
    [
        pytest.param(PEERS, b"b", id="itself"),
        pytest.param(PEERS, b"", id="no ID"),
        pytest.param(PEERS[:2], b"new", id="the successor of one of two"),
        pytest.param((*PEERS[2:], RaftPeer(Suffrage.VOTER, "b", "b")), b"new", id="protocol 2"),
    ],
)
def test_other_responses_count_for_the_member_that_was_called(
    servers: tuple[RaftPeer, ...], responder_id: bytes
) -> None:
    RaftIdentity(b"a", b"a:1", lambda: Configuration(servers)).check_responder("b", responder_id)
