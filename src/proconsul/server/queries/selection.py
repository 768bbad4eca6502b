"""Selects the instances for a prepared query in one datacenter, and sorts them."""

from collections.abc import Callable

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.queries.selector import Selector
from proconsul.domain.queries.types import PreparedQuery
from proconsul.state.store import Store
from proconsul.util.gocase import equal_fold
from proconsul.util.steps import Steps, filter_rows

FIRST_WITHIN = 10
"""The requested node is put first only if it is among so many."""


def selected(
    store: Store, query: PreparedQuery, readable: Callable[[str], bool], *, connect: bool
) -> Steps[list[CheckServiceNode]]:
    """Returns the healthy instances of `readable` services that the query selects, in the catalog's order."""
    wanted = query.service
    catalog = store.catalog_of(wanted.peer or "")
    found = yield from catalog.check_service_nodes(
        wanted.service, connect=wanted.connect or connect, readable=readable
    )
    if not found.value:
        return []
    selector = Selector(wanted)
    rows = yield from filter_rows(found.value, selector.selects)
    if (wanted.connect or connect) and any(map(is_terminating, rows)):
        behind = yield from catalog.check_service_nodes(wanted.service)
        return selector.without_failing_gateways(rows, behind.value or [])
    return rows


def node_first(node: str, rows: list[CheckServiceNode]) -> list[CheckServiceNode]:
    """Swaps `node` with the first row, if it is among the nearest."""
    for at, row in enumerate(rows[:FIRST_WITHIN]):
        if equal_fold(row.node.node, node):
            rows = list(rows)
            rows[0], rows[at] = rows[at], rows[0]
            break
    return rows
