"""Adds the leader's replication to the report of `federation status`, on any server of a secondary."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from msgspec import to_builtins

from proconsul.compat.capabilities import Capability
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import ForeignPrimaryError
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.primary.following import RETRY_S, problems
from proconsul.federation.primary.promotion.endpoints import primary_status
from proconsul.rpc import methods
from proconsul.server.replication.fingerprint import gather_in_order
from proconsul.server.replication.replicator import remedy_for
from proconsul.server.subsystem import replicators_of
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.app.server import Server


async def federation_status(server: Server, token: str) -> dict[str, Any]:
    """Returns the whole report. A follower asks the leader with the caller's `token`."""
    report = await _with_replication(server, token)
    return {**report, "Promotion": to_builtins(primary_status(server.context))}


async def _with_replication(server: Server, token: str) -> dict[str, Any]:
    if server.config.identity.is_primary:
        return await server.federation_port.report()
    report, found = await gather_in_order(server.federation_port.report(), _problems(server, token))
    return {
        **report,
        "Healthy": report["Healthy"] and not found,
        "Replication": report["Replication"] and {**report["Replication"], "Problems": found},
    }


async def _problems(server: Server, token: str) -> list[dict[str, Any]] | None:
    """Returns one row for each distinct reason, or None if the leader runs Consul and cannot report."""
    context, leader = server.context, server.routes.leader()
    meta = server.router.server_at(context.datacenter, leader.address) if leader else None
    if meta is not None and not meta.has(Capability.REPORTS):
        return None
    loops = replicators_of(server.subsystems)
    if server.is_leader:
        reasons = await problems(context, loops)
    else:
        request = DCSpecificRequest(datacenter=context.datacenter, token=token)
        try:
            async with asyncio.timeout(2 * RETRY_S):
                reasons = await context.call(methods.INTERNAL_REPLICATION_PROBLEMS, request)
        except (ProconsulError, TimeoutError) as error:
            reason = f"the leader did not report: {str(error) or 'deadline exceeded'}"
            return [{"Kinds": sorted(loops), "Reason": reason, "Remedy": "run this on the leader"}]
    kinds: dict[str, list[str]] = {}
    # Other errors, such as an unknown token, are only consequences of a foreign primary.
    foreign = next(
        (reason for reason in reasons.values() if is_error(reason, ForeignPrimaryError)), ""
    )
    for kind in sorted(reasons):
        kinds.setdefault(foreign or reasons[kind], []).append(kind)
    return [
        {"Kinds": names, "Reason": reason, "Remedy": remedy_for(reason)}
        for reason, names in kinds.items()
    ]
