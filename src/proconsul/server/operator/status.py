"""`Status.*`: what servers ask each other about Raft (agent/consul/status_endpoint.go)."""

from collections.abc import Awaitable, Callable, Iterable
from copy import replace

from msgspec import UNSET, UnsetType

from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain import options as o
from proconsul.domain.operator import types as op
from proconsul.domain.operator.copies import SignedClaim
from proconsul.domain.operator.standing import StandingReport
from proconsul.raft.node import RaftNode
from proconsul.raft.stats import contact_text
from proconsul.rpc import methods
from proconsul.rpc.methods.operator import RaftStats, RaftStatsRequest, SelfDescription
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.util.address import host_port
from proconsul.wire.raft import RaftPeer, Suffrage


class RaftViews:
    """What `Status.*`, `Operator.*` and `consul info` show of Raft."""

    def __init__(
        self,
        raft: RaftNode,
        servers_for: Callable[[Iterable[RaftPeer]], list[ServerMeta]],
        declines_vote: Callable[[], bool] = lambda: False,
        stalled_s: Callable[[], float] = float,
    ) -> None:
        """`servers_for(peers)` returns the servers in the LAN pool with the ID or address of a peer."""
        self._raft = raft
        self._servers_for = servers_for
        self._declines_vote = declines_vote
        self._stalled_s = stalled_s

    def addresses(self) -> list[str]:
        """Returns the `ip:port` of all servers in Raft's configuration."""
        addresses = [server.address for server in self._raft.configuration()[0].servers]
        # An empty list would tell new servers that they may bootstrap.
        return addresses or (["0.0.0.0:0"] if self._raft.abstains else [])

    def leader_address(self) -> str:
        """Returns `ip:port`, or "" if there is no leader."""
        leader = self._raft.leader
        return leader[1] if leader is not None else ""

    def peers(self) -> op.RaftConfigurationResponse:
        """Returns Raft's configuration. A server has its name once it is verified."""
        configuration, index = self._raft.configuration()
        leader = self.leader_address()
        members = self._servers_for(configuration.servers)
        by_address = {host_port(member.address): member for member in members}
        # An old address may belong to another server now.
        by_id = {member.id: member for member in members}
        known = {s.id: by_id.get(s.id) or by_address.get(s.address) for s in configuration.servers}
        return op.RaftConfigurationResponse(
            servers=[
                op.RaftServer(
                    id=s.id,
                    node=member.node if (member := known[s.id]) else "(unknown)",
                    address=s.address,
                    leader=s.address == leader,
                    protocol_version=str(member.raft_version) if member else "unknown",
                    voter=s.suffrage is Suffrage.VOTER,
                    read_replica=True if member and member.non_voter else UNSET,
                )
                for s in configuration.servers
            ],
            index=index,
        )

    def log_position(self) -> RaftStats:
        """Returns how long this server's log is, and when it last heard from the leader."""
        raft = self._raft
        return RaftStats(
            # Consul's autopilot, too, then finds a stalled server unhealthy, even if it leads.
            last_contact=contact_text(self._stalled_s() or raft.last_contact_s),
            last_index=raft.last_index,
            # Autopilot promotes only the servers that are in the leader's term.
            last_term=0 if raft.abstains or self._declines_vote() else raft.last_term,
            capabilities=THIS_BUILD.capabilities.to_tag(),
        )


class StatusEndpoints:
    """Every server answers these calls itself."""

    def __init__(
        self,
        views: RaftViews,
        describe: Callable[[str], SelfDescription],
        report: Callable[[], Awaitable[StandingReport]],
        find_copies: Callable[[SignedClaim, bool, Call], Awaitable[tuple[SignedClaim, ...]]],
        has_left: Callable[[str], bool | UnsetType],
    ) -> None:
        self._views = views
        self._describe = describe
        self._report = report
        self._find_copies = find_copies
        self._has_left = has_left

    async def ping(self, _request: Empty | None, _call: Call) -> Empty:
        return Empty()

    async def leader(self, _request: o.DCSpecificRequest, _call: Call) -> str:
        return self._views.leader_address()

    async def peers(self, _request: o.DCSpecificRequest, _call: Call) -> list[str]:
        return self._views.addresses()

    async def raft_stats(self, request: RaftStatsRequest | None, call: Call) -> RaftStats:
        stats = self._views.log_position()
        if request is not None and request.report:
            stats = replace(stats, report=await self._report())
        if request is not None and request.describe:
            return replace(stats, description=self._describe(request.describe))
        if request is not None and request.claim:
            claims = await self._find_copies(request.claim, bool(request.is_relayed), call)
            return replace(stats, claims=claims)
        if request is not None and request.departure_of:
            return replace(stats, has_left=self._has_left(request.departure_of))
        return stats

    def endpoints(self) -> list[Endpoint]:
        """All of `Status`."""
        return [
            Endpoint(methods.STATUS_PING, Cost.POINT, self.ping, needs_token=False),
            Endpoint(methods.STATUS_LEADER, Cost.POINT, self.leader, needs_token=False),
            Endpoint(methods.STATUS_PEERS, Cost.POINT, self.peers, needs_token=False),
            Endpoint(methods.STATUS_RAFT_STATS, Cost.POINT, self.raft_stats, needs_token=False),
        ]
