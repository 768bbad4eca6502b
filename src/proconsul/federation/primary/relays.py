"""`Federation.Relays`, which Consul does not have. The primary's leader answers it (ADR 45)."""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.states import exposed
from proconsul.domain.federation.topology import RELAYS_MAX, RelaysRequest, RelaysResponse, Topology
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.gossip import ServerGossip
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
        old = roles.topology
        spokes = {*old.spokes, *roles.branches, *request.add_spokes} - {*request.remove_spokes}
        new = old.changed(
            old.relays if request.relays is None else request.relays,
            spokes,
            context.unix_ns() // 10**9,
        )
        if refusal := _check_names(context, request, old, new) or _check_servers(
            context, gossip, new
        ):
            return RelaysResponse(old.relays, old.spokes, refusal.reason)
        if new != old:
            await context.membership.commit(roles.with_topology(new))
            log.warning(
                "an operator changed the routes: relays=%s spokes=%s",
                ",".join(new.relays),
                ",".join(new.spokes),
            )
    return RelaysResponse(new.relays, new.spokes)


def _check_names(
    context: ServerContext, request: RelaysRequest, old: Topology, new: Topology
) -> Refusal | None:
    states = context.store.federation.all().value
    known = {row.datacenter for row in states} | {
        machine.datacenter for machine in context.membership.current.members()
    }
    branches = context.membership.roles.branches
    if name := min(branches.intersection(new.relays), default=""):
        return Refusal(f"{name} is a branch, which never relays: name a full member")
    if name := min(branches.difference(new.spokes), default=""):
        return Refusal(
            f"{name} is a branch, which is always a spoke and needs a relay: keep both, or first run"
            f" `proconsul federation remove {name}`"
        )
    if len(new.relays) > RELAYS_MAX:
        return Refusal(f"at most {RELAYS_MAX} datacenters can be relays: name fewer")
    for name in (*new.relays, *request.add_spokes, *request.remove_spokes):
        if name not in known | {*old.relays, *old.spokes}:
            return Refusal(
                f"there is no datacenter {name[:64]!r}: choose from {', '.join(sorted(known))}"
            )
    with_gateways = {row.datacenter for row in states if exposed(row.mesh_gateways or ())}
    for name in sorted({*new.relays} - {*old.relays} - with_gateways):
        return Refusal(f"{name} has no mesh gateway that could relay: start one")
    for name in sorted({*request.add_spokes} - {*new.spokes}):
        return Refusal(
            f"{name} can be a spoke only if other datacenters are the relays: name them, too"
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
        return Refusal(
            f"these servers run Consul or a build without relays: first upgrade {', '.join(old[:10])}"
        )
    return None


async def _relay_for_branches(context: ServerContext) -> None:
    """Makes the primary the relay if a removal, a split or an old snapshot leaves branches without one."""
    while True:
        record = context.membership.refresh()
        roles = record.roles
        if roles.branches and not roles.topology.relays and not context.is_branch:
            # The version is as low as possible, so that any choice of an operator prevails.
            topology = roles.topology.changed([context.datacenter], roles.branches)
            await context.membership.commit(roles.with_topology(topology))
        await context.membership.next_change(record)


def relays(context: ServerContext, gossip: ServerGossip) -> Subsystem:
    """Returns the subsystem."""
    change = partial(_change, context, gossip, asyncio.Lock())
    return Subsystem(
        [Endpoint(methods.FEDERATION_RELAYS, Cost.WRITE, change)],
        primary_routines={"branch-relay": partial(_relay_for_branches, context)},
    )
