"""Decides whether datacenters can be outbound-only or often offline (docs/design/tunnels.md).

An *outbound-only* site accepts no connections, and is reached through reverse tunnels that its gateways open
to the relays. An *often offline* site may be absent without that being a fault. An invitation and
`federation site` both declare that. No change of these declarations or of the relays may cut a datacenter
off:

    a change is refused if afterwards                                   because
    the primary or a relay is outbound-only or often offline            others must always reach it
    a Kubernetes cluster is outbound-only                               its gateways open no tunnels
    a Kubernetes cluster is a relay, and any site is outbound-only      its gateways accept no tunnels
    none of the previous relays remains, and a site is outbound-only    that site can learn of a new
      both before and after                                             relay only through an old one

For example, to move an outbound-only site from the relay `r1` to `r2`, first name both, and then only `r2`.

The first three rules look only at the datacenters for which the change newly causes that fault. A split or a
forced promotion may have left such a fault, and an operator can then repair it step by step.
"""

from collections.abc import Set
from typing import TYPE_CHECKING

from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.kubernetes import NAMESPACE_TAG
from proconsul.domain.enrolment.agent_ca import UnmanagedError
from proconsul.domain.federation.roles import Roles
from proconsul.util.refusal import Refusal

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext
    from proconsul.server.peers.gossip import ServerGossip


def check_reachability(
    context: ServerContext, gossip: ServerGossip, after: Roles
) -> Refusal | None:
    """Returns why this leader must not replace the present roles by `after`, or None.

    A branch cannot change any declaration. A site can become often offline only with the managed CA, and any
    change of a declaration needs servers that know this feature. `check_roles` has the other rules.
    """
    before = context.membership.roles
    primary = context.config.identity.primary_datacenter
    if after.reachabilities != before.reachabilities:
        if context.is_branch:
            return Refusal(f"a branch does not declare how it is reached: run this in {primary}")
        if after.often_offline - before.often_offline and not context.config.agent_ca.enabled:
            return Refusal(str(UnmanagedError(context.datacenter)))
        consequence = "knows no outbound-only or often offline datacenters"
        if refusal := context.replicas.refusal_in_federation(Capability.REACHABILITY, consequence):
            return refusal
    servers = gossip.servers().values()
    clusters = {row.meta.datacenter for row in servers if NAMESPACE_TAG in row.member.tags}
    return check_roles(before, after, primary, clusters)


def check_roles(before: Roles, after: Roles, primary: str, clusters: Set[str]) -> Refusal | None:
    """Returns why the change would cut a datacenter off, or None. `clusters` run on Kubernetes."""
    unreliable = _unreliable_hubs(after, primary) - _unreliable_hubs(before, primary)
    if name := min(unreliable, default=""):
        remedy = "promote another datacenter" if name == primary else "name other relays"
        return Refusal(
            f"others have to reach the primary and the relays at all times, so {name} cannot be one of"
            f" them and also outbound-only or often offline: first {remedy}, or do without that declaration"
        )
    if name := min(clusters & (_tunnel_ends(after) - _tunnel_ends(before)), default=""):
        return Refusal(
            f"{name} runs on Kubernetes, whose gateways have no reverse tunnels: choose other datacenters"
            " as the outbound-only ones and as the relays"
        )
    old = before.topology.relays
    dependent = before.outbound_only & after.outbound_only
    if dependent and old and set(old).isdisjoint(after.topology.relays):
        return Refusal(
            f"{min(dependent)} is outbound-only, and learns of a new relay through a present one: keep"
            f" {old[0]} in the list until `proconsul federation status` shows that the new one works"
        )
    return None


def _unreliable_hubs(roles: Roles, primary: str) -> frozenset[str]:
    """Returns the primary and the named relays, as far as they are outbound-only or often offline."""
    relays = roles.relaying.relays if roles.relaying else ()
    return (roles.outbound_only | roles.often_offline) & {primary, *relays}


def _tunnel_ends(roles: Roles) -> frozenset[str]:
    """Returns the datacenters that need reverse tunnels: all outbound-only sites, and their relays."""
    sites = roles.outbound_only
    return sites.union(roles.topology.relays) if sites else sites
