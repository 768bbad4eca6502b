"""`Federation.Relays`, which Consul does not have. The primary's leader answers it.

See docs/design/tunnels.md.
"""

import asyncio
import logging
from functools import partial

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.states import exposed
from proconsul.domain.federation.topology import RELAYS_MAX, RelaysRequest, RelaysResponse, Topology
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.sites.reachability_rules import check_reachability
from proconsul.server.subsystem import Subsystem
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.federation")


async def _change(
    context: ServerContext,
    gossip: ServerGossip,
    lock: asyncio.Lock,
    request: RelaysRequest,
    call: Call,
) -> RelaysResponse:
    call.authorizer.require("operator:write")
    async with lock:
        roles = context.membership.refresh().roles
        now_s = context.unix_ns() // 10**9
        old = roles.topology
        new = _topology(roles, request, context.datacenter, now_s)
        if refusal := _check_names(context, request, old, new) or _check_servers(
            context, gossip, new
        ):
            return roles.describe_relays(refusal.reason)
        after = _declared(roles, request, now_s).with_topology(new)
        if refusal := _check_spokes(after, new) or check_reachability(context, gossip, after):
            return roles.describe_relays(refusal.reason)
        if after != roles:
            await context.membership.commit(after)
            log.warning(
                "an operator changed the routes: relays=%s spokes=%s",
                ",".join(new.relays),
                ",".join(new.spokes),
            )
    return after.describe_relays()


def _topology(roles: Roles, request: RelaysRequest, primary: str, now_s: int) -> Topology:
    """Returns the requested topology. The primary relays for an outbound-only site if nobody else does."""
    old = roles.topology
    present = old.relays or ((primary,) if request.add_outbound_only else ())
    spokes = {*old.spokes, *roles.branches, *roles.outbound_only}
    spokes.update(request.add_spokes, request.add_outbound_only)
    relays = present if request.relays is None else request.relays
    return old.changed(relays, spokes.difference(request.remove_spokes), now_s)


def _declared(roles: Roles, request: RelaysRequest, now_s: int) -> Roles:
    outbound = roles.outbound_only.union(request.add_outbound_only)
    outbound -= set(request.remove_outbound_only)
    offline = roles.often_offline.union(request.add_often_offline)
    offline -= set(request.remove_often_offline)
    for name in request.declared:
        roles = roles.with_reachability(
            name, now_s, outbound_only=name in outbound, often_offline=name in offline
        )
    return roles


def _check_spokes(after: Roles, new: Topology) -> Refusal | None:
    if name := min(after.outbound_only.difference(new.spokes, new.relays), default=""):
        return Refusal(
            f"{name} is outbound-only, so it is a spoke and needs a relay: keep both, or open its port"
            f" and run `proconsul federation site -outbound-only=false {name}`"
        )
    return None


def _check_names(
    context: ServerContext, request: RelaysRequest, old: Topology, new: Topology
) -> Refusal | None:
    states = context.store.federation.all().value
    known = {row.datacenter for row in states} | {
        machine.datacenter for machine in context.membership.current.members()
    }
    roles = context.membership.roles
    known = (known | roles.often_offline) - roles.removed
    branches = roles.branches
    if name := min(branches.intersection(new.relays), default=""):
        return Refusal(f"{name} is a branch, which never relays: name a full member")
    if name := min(branches.difference(new.spokes), default=""):
        return Refusal(
            f"{name} is a branch, which is always a spoke and needs a relay: keep both, or first run"
            f" `proconsul federation remove {name}`"
        )
    if len(new.relays) > RELAYS_MAX:
        return Refusal(f"at most {RELAYS_MAX} datacenters can be relays: name fewer")
    for name in (*new.relays, *request.add_spokes, *request.remove_spokes, *request.declared):
        if name not in known | {*old.relays, *old.spokes}:
            return Refusal(
                f"there is no datacenter {name[:64]!r}: choose from {', '.join(sorted(known))}"
            )
    with_gateways = {row.datacenter for row in states if exposed(row.mesh_gateways or ())}
    for name in sorted({*new.relays} - {*old.relays} - with_gateways):
        return Refusal(f"{name} has no mesh gateway that could relay: start one")
    for name in sorted({*request.add_spokes} - {*new.spokes}):
        return Refusal(
            f"{name} can be a spoke only if other datacenters are the relays: first name them with"
            " `proconsul federation relays`"
        )
    return None


def _check_servers(context: ServerContext, gossip: ServerGossip, new: Topology) -> Refusal | None:
    if not new.relays:
        return None
    if not context.config.federates_through_gateways:
        return Refusal(
            "relays are mesh gateways: first set connect.enable_mesh_gateway_wan_federation on all servers"
        )
    if old := sorted(
        name for name, row in gossip.servers().items() if not row.meta.has(Capability.RELAYS)
    ):
        return Refusal(f"these servers run Consul: first upgrade {', '.join(old[:10])}")
    return None


def with_default_relay(roles: Roles, primary: str) -> Roles:
    """Returns the roles in which the primary relays, if datacenters that need a relay have none.

    A primary that was outbound-only is then dialled directly. The versions are as low as possible, so that
    any choice of an operator prevails.
    """
    dependent = roles.branches | roles.outbound_only
    if not dependent or roles.topology.relays or roles.is_branch(primary):
        return roles
    relayed = roles.with_topology(roles.topology.changed([primary], dependent))
    return relayed.with_reachability(primary, 0, outbound_only=False, often_offline=False)


async def _keep_a_relay(context: ServerContext) -> None:
    """Makes the primary the relay if a removal, a split or an old snapshot has left none."""
    while True:
        record = context.membership.refresh()
        if (roles := with_default_relay(record.roles, context.datacenter)) is not record.roles:
            await context.membership.commit(roles)
        await context.membership.next_change(record)


def relays(context: ServerContext, gossip: ServerGossip) -> Subsystem:
    """Returns the subsystem."""
    change = partial(_change, context, gossip, asyncio.Lock())
    return Subsystem(
        [Endpoint(methods.FEDERATION_RELAYS, Cost.WRITE, change)],
        primary_routines={"branch-relay": partial(_keep_a_relay, context)},
    )
