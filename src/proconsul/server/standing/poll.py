"""Asks the other servers of this datacenter for their reports (docs/design/consensus.md).

The dialer checks that they have the certificates of servers, as it does for Raft.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from proconsul.cluster.server_meta import SERVERS_MAX
from proconsul.domain.base import encode
from proconsul.domain.operator.standing import EMPTY, INTACT, ListedServer, StandingReport
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.dialer import Destination
from proconsul.rpc.methods.operator import RaftStatsRequest
from proconsul.rpc.table import Method
from proconsul.runtime.scope import run_concurrently
from proconsul.server.config import ServerConfig
from proconsul.server.network import ServerNetwork
from proconsul.server.verification.verifier import LAN_TIMEOUT_S
from proconsul.util.address import host_port, parse_host_port
from proconsul.util.errors import ProconsulError


class ServerPoll:
    """Fetches the servers' reports. It needs neither a leader nor a token."""

    def __init__(self, config: ServerConfig, network: ServerNetwork) -> None:
        self._datacenter = config.identity.datacenter
        self._address = host_port(config.addresses.rpc_advertise)
        self._network = network

    async def query_all(self, addresses: Iterable[str]) -> list[StandingReport]:
        """Returns the reports from `addresses`, the live members, and the servers that all these list."""
        members = self._network.gossip.verified_lan.servers()
        wanted = {*addresses, *(host_port(row.meta.address) for row in members if row.is_alive)}
        asked = {self._address}
        reports = dict[str, StandingReport]()
        while batch := sorted(wanted - asked)[: SERVERS_MAX - len(asked)]:
            asked.update(batch)
            for report in filter(None, await run_concurrently("poll", map(self.query, batch))):
                reports[report.address] = report
                wanted.update(row.address for row in report.servers)
        return [report for report in reports.values() if report.address != self._address]

    async def query(self, address: str) -> StandingReport | None:
        """Returns the report of the server at "ip:port"; None if it does not respond in time."""
        with suppress(ProconsulError, TimeoutError, ValueError):
            return await self._query(address)
        return None

    def name_of(self, server: ListedServer) -> str:
        """Returns a server's name if gossip knows or knew it, and otherwise its address."""
        members = self._network.gossip.verified_lan.servers()
        if name := next((row.meta.node for row in members if row.meta.id == server.id), ""):
            return name
        prefix = server.address.rpartition(":")[0] + ":"
        former = self._network.gossip.lan.former_members
        names = [name for name, address in former.items() if address.startswith(prefix)]
        return names[0] if len(names) == 1 else server.address

    async def _query(self, address: str) -> StandingReport:
        members = (row.meta for row in self._network.gossip.verified_lan.servers() if row.is_alive)
        member = next((row for row in members if host_port(row.address) == address), None)
        unnamed = Destination(self._datacenter, "", parse_host_port(address))
        to = member.destination if member else unnamed
        stats = await self._call(to, methods.STATUS_RAFT_STATS, RaftStatsRequest(report=True))
        if stats.report:
            return stats.report
        request = DCSpecificRequest(datacenter=self._datacenter)
        peers = await self._call(to, methods.STATUS_PEERS, request)
        return StandingReport(
            id=member.id if member else address,
            name=member.node if member else address,
            address=address,
            disk=INTACT if stats.last_term else EMPTY,
            term=stats.last_term,
            last_term=stats.last_term,
            last_index=stats.last_index,
            leader=await self._call(to, methods.STATUS_LEADER, request),
            servers=tuple(ListedServer(peer, peer) for peer in peers or ()),
        )

    async def _call[ResponseT](
        self, to: Destination, method: Method[Any, ResponseT], request: object
    ) -> ResponseT:
        deadline = asyncio.get_running_loop().time() + LAN_TIMEOUT_S
        body = await self._network.connections.rpc(to, method.name, encode(request), deadline)
        return await decode_response(method, body)
