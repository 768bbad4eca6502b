"""`Entrance.Connections`: joins the records of all full members. A branch has only its own."""

import asyncio
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.diagnostics.sites.history.connections.copies import CATCH_UP_S, ConnectionCopies
from proconsul.diagnostics.sites.history.connections.selection import ConnectionSelection
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis import connection_report as r
from proconsul.domain.errors import DomainError
from proconsul.rpc import methods
from proconsul.runtime.scope import gather_in_order, run_concurrently
from proconsul.util.errors import ProconsulError

DATACENTER_TIMEOUT_S = CATCH_UP_S + 14


async def read_connections(
    parts: SiteParts, copies: ConnectionCopies, query: r.ConnectionQuery, authorizer: Authorizer
) -> r.ConnectionReport:
    """Returns the newest rows. A datacenter that gives no response is a gap. Raises `DomainError`."""
    if not 0 < query.limit <= r.ROWS_MAX:
        raise DomainError(f"the limit must be from 1 to {r.ROWS_MAX}")
    context = parts.context
    names = [] if query.is_local or context.is_branch else _other_datacenters(parts)
    asking = run_concurrently("records", (_ask(parts, name, query) for name in names))
    responses, has_all_copies = await gather_in_order(asking, copies.catch_up())

    own = ConnectionSelection(
        copies.store, context.datacenter, query, authorizer, context.unix_ns()
    )
    if not has_all_copies:
        own.add_gap("this server could not copy the rows of the datacenter's other servers")
    reports = []
    for name, response in zip(names, responses, strict=True):
        if isinstance(response, r.ConnectionReport):
            reports.append(response)
        else:
            cause = str(response) or "it has timed out"
            own.add_gap(f"the datacenter has not sent its record: {cause}", datacenter=name)
    report = await own.report(copies.listed_entrances())
    return report if query.is_local else _joined(report, reports, query.limit)


def _other_datacenters(parts: SiteParts) -> list[str]:
    """Returns the full members that may have a record. One whose servers are unknown is among them."""
    context = parts.context

    def may_have_record(name: str) -> bool:
        servers = parts.network.router.servers(name)
        return not servers or any(server.has(Capability.CONNECTION_RECORD) for server in servers)

    others = sorted(parts.known_sites() - {context.datacenter})
    return [
        name
        for name in others
        if not context.membership.roles.is_branch(name) and may_have_record(name)
    ]


async def _ask(
    parts: SiteParts, name: str, query: r.ConnectionQuery
) -> r.ConnectionReport | Exception:
    request = replace(query, is_local=True)
    try:
        async with asyncio.timeout(DATACENTER_TIMEOUT_S):
            return await parts.context.call_datacenter(methods.ENTRANCE_CONNECTIONS, name, request)
    except (ProconsulError, TimeoutError) as error:
        return error


def _joined(
    own: r.ConnectionReport, others: list[r.ConnectionReport], limit: int
) -> r.ConnectionReport:
    """Each report has one row more than the limit, if it has further ones."""
    reports = own, *others
    rows = [row for report in reports for row in report.connections]
    rows.sort(key=lambda row: row.id, reverse=True)
    return replace(
        own,
        connections=tuple(rows[:limit]),
        gaps=tuple(sorted(gap for report in reports for gap in report.gaps)),
        entrances=tuple(sorted(row for report in reports for row in report.entrances)),
        next=rows[limit - 1].id if len(rows) > limit else "",
    )
