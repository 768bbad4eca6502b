"""Brings a listed machine back into gossip when its servers were replaced, or have other keys.

The keys travel over mutual TLS. An agent takes those of its leader, and a leader takes those of another
datacenter if they are newer, so all keyrings converge.

A snapshot contains the gossip keys, so rotating them excludes only revoked machines. If only clients survive
the loss of a datacenter, they return to the snapshot's keys.

See docs/design/consensus.md.
"""

import asyncio
import logging
import random
from base64 import b64decode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from proconsul.domain.base import decode, encode
from proconsul.domain.federation.recovery import GossipKeys
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import complete_by
from proconsul.rpc.table import Empty
from proconsul.runtime.polling import next_poll
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

CALL_S = 5.0
REJOIN_S = 5.0


class GossipKeyFetcher:
    """Fetches the gossip keys whenever a join fails because of them."""

    def __init__(
        self,
        datacenter: str,
        rpc_port: int,
        connections: ConnectionPool,
        lan: GossipPool,
        wan: GossipPool | None,
        keys_as_leader: Callable[[], Awaitable[GossipKeys | None]],
        introduce: Callable[[Destination], Awaitable[None]],
    ) -> None:
        """`keys_as_leader()` returns None unless this agent leads its datacenter.

        `introduce(server)` makes this machine and a server of its datacenter accept each other's keys.
        """
        self._datacenter = datacenter
        self._rpc_port = rpc_port
        self._connections = connections
        self._lan = lan
        self._wan = wan
        self._pools = [pool for pool in (lan, wan) if pool is not None]
        self._keys_as_leader = keys_as_leader
        self._introduce = introduce
        for pool in self._pools:
            pool.refresh_keys = partial(self._refresh_keys, pool)

    async def rejoin_servers(self) -> None:
        """A loop of servers, since Serf's own reconnects do not report keys. Clients have such a loop."""
        while True:
            await next_poll(REJOIN_S)
            if namesake := self._lan.take_namesakes().get(self._lan.local().name):
                # One of the two learns that it was replaced.
                with suppress(ProconsulError, OSError):
                    await self._introduce(
                        Destination(self._datacenter, "", (namesake[0], self._rpc_port))
                    )
            failed = [row for row in self._lan.members() if row.status is MemberStatus.FAILED]
            if servers := [row for row in failed if row.tags.get("role") == "consul"]:
                with suppress(ProconsulError):
                    await self._lan.join([host_port(random.choice(servers).address)])
            with suppress(ProconsulError, TimeoutError):
                await self._join_by_wan()

    async def _join_by_wan(self) -> None:
        """Lets a server that is alone and does not lead join one of its datacenter that WAN gossip shows.

        If it was enrolled while its datacenter did not respond, it may know only former addresses.
        """
        alive = (row for row in self._lan.members() if row.status is MemberStatus.ALIVE)
        if self._wan is None or sum(row.tags.get("role") == "consul" for row in alive) > 1:
            return
        own_name = self._wan.local().name
        hosts = [
            row.address[0]
            for row in self._wan.members()
            if row.tags.get("dc") == self._datacenter
            and row.status is MemberStatus.ALIVE
            and row.name != own_name
        ]
        if hosts and await self._keys_as_leader() is None:
            await self._lan.join([host_port((random.choice(hosts), self._lan.local().address[1]))])

    async def meet_unconfirmed(self, is_confirmed: Callable[[str], bool]) -> None:
        """A loop of servers. It calls one that gossip shows, and that has not confirmed its name.

        That server may have retired our root. An old quorum checks in only with itself, so it would never
        get the certificate with which it can learn of its successor.
        """
        while True:
            await next_poll(REJOIN_S)
            alive = (row for row in self._lan.members() if row.status is MemberStatus.ALIVE)
            servers = (row for row in alive if row.tags.get("role") == "consul")
            if hosts := [row.address[0] for row in servers if not is_confirmed(row.name)]:
                to = Destination(self._datacenter, "", (random.choice(hosts), self._rpc_port))
                with suppress(ProconsulError, OSError):
                    await self._introduce(to)

    async def _refresh_keys(self, pool: GossipPool, member: str, address: Address) -> bool:
        """Asks a member that has refused our keys for its own. Returns True if they replaced ours."""
        name = f".{self._datacenter}" if pool is self._lan else member
        node, _, datacenter = name.rpartition(".")
        to = Destination(datacenter, node, (address[0], self._rpc_port))
        try:
            if datacenter == self._datacenter:  # A leader keeps its keys, but may have a successor.
                await self._introduce(to)
            own = await self._keys_as_leader()
            if not datacenter or (own is None) != (datacenter == self._datacenter):
                return False
            theirs = await self._fetch(to)
            is_newer = own is None or (theirs.since_ns, theirs.keys) > (own.since_ns, own.keys)
            if not (theirs.keys and theirs.is_current and is_newer):
                return False
            for each in self._pools:
                await each.replace_keys([b64decode(key) for key in theirs.keys])
        except (ProconsulError, OSError, ValueError) as error:
            log.debug("failed to get the gossip keys from %s: %s", datacenter, error)
            return False
        log.warning("the gossip keys did not fit, now using those of the servers of %s", datacenter)
        return True

    async def _fetch(self, to: Destination) -> GossipKeys:
        method = methods.ENROLMENT_GOSSIP_KEYS
        deadline = asyncio.get_running_loop().time() + CALL_S
        call = self._connections.rpc(to, method.name, encode(Empty()), deadline)
        return decode(await complete_by(deadline, call), GossipKeys)
