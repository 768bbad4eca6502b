"""Applies the finding `proxy-token` of `federation status` to the proxies of a call. This does no I/O.

A proxy whose token is dead passes its health checks and the handshake. It keeps its last configuration, with
which calls may or may not work, so the verdict is `unknown`.

The finding comes from the roll call of listed machines, so it needs the managed CA. A branch has it only for
its own machines.
"""

import re
from collections.abc import Iterator

from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.report import Hop
from proconsul.domain.catalog.types import CONNECT_PROXY, CheckServiceNode
from proconsul.domain.diagnosis.causes import callers, health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import Action, Step
from proconsul.domain.federation.self_check import ID_CHARS_MAX, PROXIES_MAX
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.federation.status.reports import ProbeReport


def dead_token_hops(
    facts: Facts, report: ProbeReport, hop: Hop, rows: InstanceRows
) -> Iterator[Hop]:
    """Yields `hop` for the first of these proxies in its datacenter whose token may be dead, if any."""
    route = report.towards(hop.datacenter)
    faults = route.health_faults if route else ()
    reasons = {
        row.node.lower(): row.reason for row in faults if row.cause == health.PROXY_TOKEN.code
    }
    for proxy in rows:
        node = proxy.node.node
        is_ours = (hop.datacenter, node) == (facts.home, facts.node)
        if not proxy.service.kind or (is_ours and proxy.service.id in facts.sidecars):
            continue  # It is no proxy, or this agent has just checked its token.
        reported = reasons.get(node.lower())
        if reported and (finding := _finding(reported, hop.datacenter, proxy)):
            yield hop.unknown(finding)
            return


def _finding(reported: str, datacenter: str, proxy: CheckServiceNode) -> Finding | None:
    """Returns None if the `reported` reason shows that only other proxies of that machine are concerned.

    Only the reason has their IDs, since a branch's remedy is discarded. It lists the first `PROXIES_MAX`, and
    none if the token may not read all services.
    """
    node = proxy.node.node
    service = proxy.service
    listed = re.findall(r"'([^']+)'", reported)
    if service.id[:ID_CHARS_MAX] in listed:
        subject = f"{service.id} on {node}"
    elif not listed or len(listed) >= PROXIES_MAX:
        subject = f"a proxy on {node}, which may be {service.id},"
    else:
        return None
    reason = (
        f"{datacenter} reports that the token of {subject} is unknown or lacks permissions. Such a proxy"
        " gets no updates, so it may refuse calls that are allowed, or accept others."
    )
    of_gateway = (Step(Action.SET_PROXY_TOKEN, datacenter, (node,), (service.id,)),)
    return callers.PROXY_TOKEN.found(
        reason,
        node=node,
        service=service.proxy.destination_service_name,
        remedy=None if service.kind == CONNECT_PROXY else of_gateway,
    )
