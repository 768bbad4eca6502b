"""Adds servers to Raft's configuration and removes them, following the verified members of the LAN pool.

This is `joinConsulServer` and its siblings in agent/consul/leader.go. `autopilot` decides about votes and
dead servers.
"""

import asyncio
import logging

from proconsul.cluster.server_members import server_of
from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.gossip.core.serf import Member
from proconsul.raft.node import RaftNode
from proconsul.server.catalog import reconcile
from proconsul.server.config import ServerConfig
from proconsul.server.verification.members import VerifiedMembers
from proconsul.util.address import host_port

log = logging.getLogger("proconsul.server")

CHANGE_S = 10.0
PLACEHOLDER_PORT = 8300
"""Stands in addresses that are not known yet."""


class RaftMembers:
    """Keeps Raft's configuration in step with the LAN pool."""

    def __init__(self, config: ServerConfig, raft: RaftNode, lan: VerifiedMembers) -> None:
        self._config = config
        self._raft = raft
        self._lan = lan

    def _deadline(self) -> float:
        return asyncio.get_running_loop().time() + CHANGE_S

    async def joined(self, meta: ServerMeta) -> None:
        """Makes sure that Raft has a server that is alive, with this ID and address."""
        if not self._may_add(meta):
            return
        servers = self._raft.configuration()[0].servers
        address = self._address(meta)
        is_known = any(known.id == meta.id for known in servers)
        displaced: list[ServerMeta] = []
        for known in servers:
            if known.id == meta.id and known.address == address:
                return
            if known.id != meta.id and known.address == address:
                other = self._alive(known.id)
                current = self._address(other) if other is not None else None
                if is_known and current == address:
                    return  # one of the two is gone, and gossip will notice soon
                if is_known or current not in (None, address):
                    taken = {server.address for server in servers}
                    if not await self._move(known.id, current, taken) and other is not None:
                        displaced.append(other)
                    continue
                if await self._lan.responds(known):
                    return  # `meta` is the former owner of the address
                await self._raft.remove_server(known.id, self._deadline())
                log.info("removed server with duplicate address: id=%s", known.id)
        # For a known server, this changes only the address. It keeps its vote, so the quorum stays the same.
        await self._raft.add_nonvoter(meta.id, address, self._deadline())
        log.info("added raft peer: node=%s address=%s", meta.name, address)
        for other in displaced:
            await self.joined(other)  # its address may be free now

    def _may_add(self, meta: ServerMeta) -> bool:
        """Returns False, and logs the reason, if the server must not be added."""
        servers = self._raft.configuration()[0].servers
        address = self._address(meta)
        if len(servers) >= SERVERS_MAX and not any(
            known.id == meta.id or known.address == address for known in servers
        ):
            log.error(
                "Raft has %d servers already, not adding another: node_to_add=%s. Remove unused ones "
                "with force-leave, and encrypt gossip if strangers have joined",
                SERVERS_MAX, meta.name,
            )  # fmt: skip
            return False

        def is_rival(member: Member) -> bool:
            other = server_of(member) if "bootstrap" in member.tags else None
            return other is not None and other.id != meta.id

        if meta.bootstrap and any(map(is_rival, self._lan.members())):
            log.error(
                "Two nodes are in bootstrap mode. Only one node should be in bootstrap mode, "
                "not adding Raft peer: node_to_add=%s",
                meta.name,
            )
            return False
        return True

    def _address(self, meta: ServerMeta) -> str:
        is_self = meta.id == self._config.identity.node_id
        return host_port(self._config.addresses.rpc_advertise if is_self else meta.address)

    def _alive(self, server_id: str) -> ServerMeta | None:
        owner = reconcile.live_owner(server_id, filter(server_of, self._lan.members()))
        return server_of(owner) if owner is not None else None

    async def _move(self, server_id: str, address: str | None, taken: set[str]) -> bool:
        """Moves a server to `address`, or to a placeholder. Returns True if `address` was free.

        Raft allows each address once, so two servers cannot simply swap addresses. Until the new address is
        known and free, the server's ID takes its place. The server keeps its vote, and is dialled at the
        address that it has confirmed.
        """
        is_free = address is not None and address not in taken
        if address is None or not is_free:
            address = f"{server_id}:{PLACEHOLDER_PORT}"
        await self._raft.add_nonvoter(server_id, address, self._deadline())
        log.info("moved raft peer: id=%s address=%s", server_id, address)
        return is_free

    async def gone(self, server_id: str) -> None:
        """Removes a server from Raft's configuration, if it is there.

        Keeps this server itself, servers that are alive under a new name, and those that still respond.
        """
        if server_id == self._config.identity.node_id:
            return
        peers = self._raft.configuration()[0].servers
        peer = next((known for known in peers if known.id == server_id), None)
        if peer is None or self._alive(server_id) or await self._lan.responds(peer):
            return
        if not self._alive(server_id):  # it may have appeared at another address meanwhile
            log.info("removing server by ID: id=%s", server_id)
            await self._raft.remove_server(server_id, self._deadline())
