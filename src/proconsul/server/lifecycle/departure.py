"""How a server leaves the cluster: leadership and its vote first, so that the others keep their quorum.

This follows `Leave` in agent/consul/server.go. Consul does not hand leadership over.
"""

import asyncio
import logging

from proconsul.raft.node import RaftNode
from proconsul.server.config import ServerConfig
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.routes import ServerRoutes
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import Suffrage

log = logging.getLogger("proconsul.server")

LEAVE_REMOVED_S = 15.0
POLL_S = 0.25
HAND_OVER_S = 2.0
HAND_OVER_ATTEMPTS = 3


async def leave(
    config: ServerConfig, raft: RaftNode, gossip: ServerGossip, routes: ServerRoutes
) -> None:
    """Leaves Raft and both gossip pools, in the order that keeps the quorum."""
    log.info("server starting leave")
    await hand_over(raft)
    was_leader = raft.is_leader
    loop = asyncio.get_running_loop()
    me = config.identity.node_id
    if was_leader and len(_voters(raft)) > 1:
        try:
            await raft.remove_server(me, loop.time() + LEAVE_REMOVED_S)
        except ProconsulError as error:
            log.error("failed to remove ourself as raft peer: %s", error)
    for pool in (gossip.wan, gossip.lan):
        try:
            if pool is not None:
                await pool.leave()
        except ProconsulError as error:
            log.error("failed to leave a gossip pool: %s", error)
    routes.is_leaving = True
    log.info("Waiting to drain RPC traffic: drain_time=%gs", config.performance.leave_drain_time_s)
    deadline = loop.time() + LEAVE_REMOVED_S
    await asyncio.sleep(config.performance.leave_drain_time_s)
    while not was_leader and me in _voters(raft) and await _other_voter_stays(me, raft, gossip):
        # Another server that leaves may have handed leadership to us. Then no other server could remove us.
        await hand_over(raft)
        await asyncio.sleep(POLL_S)
        if me in _voters(raft) and loop.time() >= deadline:
            log.warning("failed to leave raft configuration gracefully, timeout")
            return


async def _other_voter_stays(me: str, raft: RaftNode, gossip: ServerGossip) -> bool:
    """False if all servers are stopping, so that there is no quorum to protect.

    Servers are asked if they can respond, because gossip no longer reaches a member that has left.
    """
    lan = gossip.verified_lan
    others = _voters(raft) - {me}
    alive = {server.meta.id: server for server in lan.servers() if server.is_alive}
    for peer in raft.configuration()[0].servers:
        server = alive.get(peer.id) if peer.id in others else None
        if server is not None and (not server.describes_itself or await lan.responds(peer)):
            return True
    return False


async def hand_over(raft: RaftNode) -> None:
    """Hands leadership over to another server, if this one leads. This saves the cluster an election."""
    clock = asyncio.get_running_loop().time
    give_up = clock() + HAND_OVER_S
    for _ in range(HAND_OVER_ATTEMPTS):
        if not raft.is_leader or len(_voters(raft)) < 2 or clock() >= give_up:
            return
        try:
            await raft.leadership_transfer(give_up)
        except ProconsulError as error:
            log.warning("failed to transfer leadership: %s", error)
        else:
            log.info("leadership handed over")


def _voters(raft: RaftNode) -> set[str]:
    servers = raft.configuration()[0].servers
    return {s.id for s in servers if s.suffrage is Suffrage.VOTER}
