"""Finds out what enrolment needs to know about a datacenter, which may be new or unreachable."""

import asyncio

from proconsul.cluster.router import Router
from proconsul.cluster.server_members import server_of
from proconsul.domain.catalog.types import CRITICAL, SERF_CHECK_ID
from proconsul.domain.enrolment.agent_ca import AGENTS
from proconsul.domain.enrolment.machines import NameHolder, Site, SiteRequest
from proconsul.domain.enrolment.syntax import is_address
from proconsul.domain.federation import states
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.federation.topology import Topology
from proconsul.enrolment.gossip_keys import first_keys_of_branch, keys_of
from proconsul.enrolment.validation import checked_site
from proconsul.gossip.core.serf.member import MemberStatus
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.util.address import Address, is_ip
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import printable

LOOKUP_S = 3.0
PROBLEM_CHARS_MAX = 500
_GONE = (MemberStatus.LEFT, MemberStatus.FAILED)


def primary_gateways(
    context: ServerContext, caller: str, topology: Topology | None = None
) -> tuple[Address, ...]:
    """Returns the WAN addresses at which the datacenter `caller` reaches the primary, healthy or not.

    They are those of its gateways and of relays, in the order of `topology`, by default the present one.
    """
    found: list[Address] = []
    for name in (topology or context.membership.refresh().roles.topology).next_hops(
        caller, context.config.identity.primary_datacenter
    ):
        state = context.store.federation.get(name).value
        found += states.addresses(states.exposed((state and state.mesh_gateways) or ()), wan=True)
    # A gateway's token chooses its address, and machines refuse an invitation with an invalid one.
    return tuple(filter(is_address, found))


def sole_bare_address(context: ServerContext, topology: Topology) -> str | None:
    """Returns the IP address that is the only route of an outbound-only site, or None if there are more.

    Such a site dials the relays, and the other datacenters that are no spokes as a last resort. It follows a
    DNS name by itself. Two ports of one address move together, so they count as one.
    """
    hosts = {
        host
        for state in context.store.federation.all().value
        if state.datacenter not in topology.spokes
        for host, _ in states.addresses(states.exposed(state.mesh_gateways or ()), wan=True)
    }
    return hosts.pop() if len(hosts) == 1 and all(map(is_ip, hosts)) else None


class Sites:
    """Describes this datacenter, and asks the leaders of others."""

    def __init__(self, context: ServerContext, gossip: ServerGossip, router: Router) -> None:
        self._context = context
        self._lan = gossip.lan
        self._router = router
        self._verified = gossip.verified_lan
        self._wan = gossip.wan
        self._listed = gossip.listed

    def local(self, node: str) -> Site:
        """Describes this datacenter, and the nodes that have the lower-case name `node`."""
        members = self._verified.members()
        servers = [
            (member.address, server.address)
            for member in members
            if member.status is MemberStatus.ALIVE and (server := server_of(member))
        ]
        holders = [
            NameHolder(row.tags.get("id", ""), row.status not in _GONE, server_of(row) is not None)
            for row in members
            if row.name.lower() == node
        ]
        catalog = self._context.store.catalog
        if not holders and (registered := catalog.node_row(node)) is not None:
            # An external node has no gossip check, and counts as living.
            checks = {row.check_id: row.status for row in catalog.node_checks(node).value}
            recovery = self._context.store.metadata.get(RECOVERY).value
            is_lost = recovery is not None and registered.node in recovery.missing
            is_lost = is_lost or (SERF_CHECK_ID in checks and self._is_given_up(node))
            is_alive = checks.get(SERF_CHECK_ID) != CRITICAL and not is_lost
            holders = [NameHolder(registered.id, is_alive, False)]
        agent = self._context.store.metadata.get(AGENTS, node).value
        return Site(
            self._context.datacenter,
            keys_of(self._lan),
            rpc_addresses=tuple(rpc for _, rpc in servers),
            gossip_addresses=tuple(gossip for gossip, _ in servers),
            holders=tuple(holders),
            seen_keys=agent.key_ids if agent else (),
        )

    def _is_given_up(self, node: str) -> bool:
        """Returns True for a server that Raft does not list. A recovery leaves it healthy in the catalog."""
        context = self._context
        rows = context.membership.current.members(context.datacenter, node)
        return any(machine.is_server for machine in rows) and not any(
            server.is_assumed or server.name.lower() == node
            for server in context.raft_servers().replicas
        )

    async def look_up(self, datacenter: str, node: str = "") -> Site:
        """Describes any datacenter. If it does not answer, returns what the primary knows about it."""
        context = self._context
        if datacenter == context.datacenter:
            return self.local(node)
        is_branch = context.membership.roles.is_branch(datacenter)
        request = SiteRequest(
            token=context.config.replication_token(), datacenter=datacenter, node=node
        )
        try:
            async with asyncio.timeout(LOOKUP_S):
                site = await context.call(methods.ENROLMENT_SITE, request)
            return checked_site(site, datacenter) if is_branch else site
        except (ProconsulError, TimeoutError) as error:
            problem = printable(str(error)[:PROBLEM_CHARS_MAX]) or "timeout"
        servers = [] if is_branch else self._router.servers(datacenter)
        listed = context.membership.current.datacenter(datacenter)
        return Site(
            datacenter,
            await first_keys_of_branch(context, datacenter) if is_branch else keys_of(self._lan),
            rpc_addresses=tuple(server.address for server in servers),
            gossip_addresses=tuple(
                (server.address[0], self._lan.local().address[1]) for server in servers
            ),
            holders=self._remote_holders(datacenter, node),
            # Only a leader reports a federation state, and only a founder waits for further servers.
            has_started=context.store.federation.get(datacenter).value is not None
            or bool(listed and listed.gateways)
            or any(server.expect < 2 for server in servers),
            problem=problem,
        )

    def _remote_holders(self, datacenter: str, node: str) -> tuple[NameHolder, ...]:
        """Evaluates a server as `members -wan` does, and a gateway by its datacenter's last report."""
        name = f"{node}.{datacenter}"
        listed = next((row for row in self._listed.members() if row.name == name), None)
        if member := listed or (self._wan and self._wan.member(name)):
            return (NameHolder(member.tags.get("id", ""), member.status not in _GONE, True),)
        if any(
            machine.is_server
            for machine in self._context.membership.current.members(datacenter, node)
        ):
            return ()
        state = self._context.store.federation.get(datacenter).value
        return tuple(
            NameHolder(row.node.id, not row.is_critical, False)
            for row in (state and state.mesh_gateways) or ()
            if row.node.node.lower() == node
        )
