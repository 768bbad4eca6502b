"""Leaving: leadership that comes to a server on its way out is passed on."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from proconsul.server.lifecycle import departure
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage
from tests.support.configs import runtime_config


class _Raft:
    """Hands over when it leads; then the next leader removes it."""

    def __init__(self) -> None:
        self.is_leader = False
        self.transfers = 0
        self.members = ["a", "b", "c"]

    def configuration(self) -> tuple[Configuration, int]:
        servers = tuple(RaftPeer(Suffrage.VOTER, name, name) for name in self.members)
        return Configuration(servers), 1

    async def leadership_transfer(self, deadline: float) -> None:
        self.transfers += 1
        self.is_leader = False
        self.members.remove("a")


async def test_leadership_that_comes_late_is_passed_on() -> None:
    raft = _Raft()

    class _Pool:
        async def leave(self) -> None:
            raft.is_leader = True  # another one that leaves has just handed over to us

    config = runtime_config(identity=SimpleNamespace(node_id="a"), leave_drain_time_s=0.0)
    staying = SimpleNamespace(meta=SimpleNamespace(id="b"), is_alive=True, describes_itself=False)
    verified = SimpleNamespace(servers=lambda: [staying])
    gossip = SimpleNamespace(wan=None, lan=_Pool(), verified_lan=verified)
    routes = SimpleNamespace(is_leaving=False)
    async with asyncio.timeout(30):
        await departure.leave(*cast("Any", (config, raft, gossip, routes)))
    assert raft.transfers == 1
    assert not raft.is_leader
