"""Decides with which datacenters a server exchanges the membership record, and how quickly.

Connections between all pairs of datacenters would grow with the square of their number. So a server keeps
connections only to its *partners*, which follow the topology. A *hub* is the primary or a relay, and a
*spoke* has links only to relays. A revocation must reach everybody even while all hubs are down, so the
others then meet at *substitutes*. `choose_partners` has these rules.

A leader also makes *visits*, which are single exchanges with datacenters that are not its partners. It visits
all of them if a change of its own reaches some partner but not the primary, and a random one every hour. A
recovery from a snapshot calls all datacenters until it is confirmed. A branch never calls another branch.

Enrolments travel along a tree with the primary at its root, and heartbeats repair what the tree misses, as in
Plumtree (Leitão et al., 2007). All other changes are flooded, and `is_urgent` tells the two apart.

Substitutes are called once the hubs have failed for 3 s, which helps because a relay's gateways work without
its servers. They are the first two datacenters that respond, of the first eight in a common order. The visit
to all is needed because some rows count only from their owner or the primary. The hourly one is in case the
copies disagree about the topology.

New machines, tokens, grants and declarations are batched for 0.2 s, and only their origin and the primary
push them.
"""

import asyncio
import math
from collections.abc import Mapping, Set
from copy import replace

from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.federation.roles import Roles
from proconsul.federation.membership.link import PartnerLink
from proconsul.federation.transport.names import ANY_NODE, PLACEHOLDER_ADDRESS
from proconsul.rpc.dialer import Destination
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes

SUBSTITUTES = 2
SUBSTITUTES_TRIED_MAX = 8
"""A spoke that is itself cut off would otherwise dial all datacenters."""
UNREACHABLE_S = 3.0
"""A shorter failure, as during a restart, does not make all spokes call each other."""
VISIT_S = 120.0
"""How long a single exchange with a datacenter that is not a partner is attempted."""
RANDOM_VISIT_INTERVAL_S = 3600.0
"""These visits join the parts of a federation that disagree about its topology."""


def choose_partners(
    roles: Roles, here: str, primary: str, *, others: Set[str], unreachable: Set[str]
) -> set[str]:
    """Returns those of the `others` to which the datacenter `here` keeps a connection.

        `here` is                                 its partners
        the primary or a relay                    all others
        in a federation without spokes            all others
        a spoke                                   the primary and the relays
        any other datacenter                      the primary, the relays, and all that are not spokes

    If the primary and all relays are `unreachable`, the last two rows keep their partners and add
    substitutes. That works because a relay's gateways forward without its servers. All datacenters sort the
    candidates alike, so that they meet: full members before branches, then those that are always online
    before the often offline ones, then others before spokes, and then by name. Candidates are added in that
    order, including unreachable ones, until two are not unreachable or eight were tried.

    For example, the spoke `c` has lost its only hub `dc1`, and the other spokes are `a`, `b`, `d` and `e`. If
    `a` is unreachable too, its partners are `dc1`, `a`, `b` and `d`.
    """
    topology = roles.topology
    spokes = frozenset(topology.spokes)
    hubs = {primary, *topology.relays}
    if here in hubs or not spokes:
        return set(others)
    chosen = hubs.intersection(others)
    has_hub = not chosen <= unreachable
    if here not in spokes:
        chosen |= others - spokes
    if has_hub:
        return chosen

    def rank(name: str) -> tuple[bool, bool, bool, str]:
        return roles.is_branch(name), roles.reachability(name).often_offline, name in spokes, name

    substitutes: set[str] = set()
    for name in sorted(others - hubs, key=rank)[:SUBSTITUTES_TRIED_MAX]:
        if len(substitutes - unreachable) < SUBSTITUTES:
            substitutes.add(name)
    return chosen | substitutes


def is_urgent(before: Membership, after: Membership) -> bool:
    """Returns True if every server has to pass a change on immediately.

    A change is not urgent if it has nothing but declarations of services, hashes of tokens, machines that
    were not listed before, and grants that are in force. Anything else is urgent, such as a revocation, a
    withdrawn grant, new gateways, or a changed row of a listed machine.
    """
    changes = after.since(before)
    return (
        replace(changes, machines={}, tokens={}, grants={}, declarations={}) != Membership()
        or any(key in before.machines for key in changes.machines)
        or not all(grant.is_active for grant in changes.grants.values())
    )


class PartnerSelection:
    """Chooses the servers to which one server has links."""

    def __init__(self, context: ServerContext, router: Router, routes: ServerRoutes) -> None:
        self._context = context
        self._router = router
        self._routes = routes
        self._visits: dict[str, float] = {}
        """By datacenter: the loop's time since which one exchange is due, even if it is no partner."""
        self._random_visit_at = math.inf
        self._own_change_at = -math.inf
        """The time of our last change for which no visits were planned."""

    def note_own_change(self) -> None:
        """Notes a change by this leader, which then visits all datacenters if the primary misses it.

        Datacenters accept some rows only from their owner or from the primary, so no third one can pass them
        on.
        """
        self._own_change_at = asyncio.get_running_loop().time()

    def partners(self, links: Mapping[str, PartnerLink]) -> set[Destination]:
        """Returns the servers to call now. `links` are the present links to other datacenters.

        The leader calls other datacenters, and a follower calls only its leader. A server without a leader
        that has this protocol calls the local servers and other datacenters, but only with the managed CA.
        """
        if self._context.is_leader:
            return self._remote_partners(links)
        identity = self._context.config.identity
        leader = self._routes.leader()
        local = {
            server.destination
            for server in self._router.candidates(identity.datacenter)
            if server.has(Capability.MEMBERSHIP) and server.node != identity.node_name
        }
        if leader in local:
            return {leader}
        return (
            local | self._remote_partners(links) if self._context.config.agent_ca.enabled else set()
        )

    def all_remote(self) -> list[Destination]:
        """Returns a server of each datacenter with which we may exchange the record, sorted."""
        return list(filter(None, map(self._destination, sorted(self._other_datacenters()))))

    def _remote_partners(self, links: Mapping[str, PartnerLink]) -> set[Destination]:
        context = self._context
        recovery = context.store.metadata.get(RECOVERY).value
        if recovery and not recovery.is_confirmed:
            # A recovery needs the copy of every datacenter (docs/design/consensus.md).
            return set(self.all_remote())
        since = asyncio.get_running_loop().time() - UNREACHABLE_S
        unreachable = {name for name, link in links.items() if link.failing_since <= since}
        others = self._other_datacenters()
        self._plan_visits(others, links, unreachable)
        names = choose_partners(
            context.membership.roles,
            context.datacenter,
            context.config.identity.primary_datacenter,
            others=others,
            unreachable=unreachable,
        )
        return set(filter(None, map(self._destination, names | others.intersection(self._visits))))

    def _plan_visits(
        self, others: Set[str], links: Mapping[str, PartnerLink], unreachable: Set[str]
    ) -> None:
        now = asyncio.get_running_loop().time()
        primary = self._context.config.identity.primary_datacenter
        changed_at = self._own_change_at
        self._visits = {
            name: since
            for name, since in self._visits.items()
            if now < since + VISIT_S and not (name in links and links[name].delivered_at >= since)
        }
        if primary in unreachable and links[primary].delivered_at < changed_at:
            is_online = any(link.delivered_at >= changed_at for link in links.values())
            if is_online:
                self._visits = dict.fromkeys(others, now)
                self._own_change_at = -math.inf
        if now >= self._random_visit_at:
            self._random_visit_at = math.inf
            if unlinked := sorted(others - links.keys()):
                self._visits[self._context.rng.choice(unlinked)] = now
        self._random_visit_at = min(self._random_visit_at, now + RANDOM_VISIT_INTERVAL_S)

    def _other_datacenters(self) -> set[str]:
        context = self._context
        record = context.membership.current
        primary = context.config.identity.primary_datacenter
        names = {primary, *record.datacenters, *self._router.datacenters()} - record.roles.removed
        if context.is_branch:
            names -= record.roles.branches
        return names - {context.datacenter}

    def _destination(self, name: str) -> Destination | None:
        """Returns how to call a datacenter, or None unless it is known to exchange the record."""
        config = self._context.config
        record = self._context.membership.current
        known = self._router.candidates(name)
        capable = [row.destination for row in known if row.has(Capability.MEMBERSHIP)]
        if not config.federates_through_gateways:
            return next(iter(capable), None)
        # The primary admits no other protocol until it has our row.
        is_needed = config.agent_ca.enabled and name == config.identity.primary_datacenter
        is_recorded = is_needed or name in record.datacenters
        if not (capable or (is_recorded and (config.agent_ca.enabled or not known))):
            return None
        # The address is used only for a datacenter that is reached without gateways.
        address = min((to.address for to in capable), default=PLACEHOLDER_ADDRESS)
        return Destination(name, ANY_NODE, address)
