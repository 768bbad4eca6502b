"""Chooses the catalog that a request reads, together with the permissions that apply to its rows."""

from collections.abc import Callable
from copy import copy

from msgspec import UnsetType

from proconsul.acl.filtering import AclFilter
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps


def catalog_for(
    context: ServerContext, peer: str | UnsetType | None, call: Call
) -> tuple[CatalogQueries, Call]:
    """Returns a peer's catalog and the call with its permissions there; without a peer, our catalog."""
    if not peer:
        return context.store.catalog, call
    return context.store.catalog_of(peer), Call(call.authorizer.for_imported(), call.source)


def of_all_peers[T](
    store: Store,
    acl: AclFilter,
    fetch: Callable[[CatalogQueries, AclFilter], Steps[QueryResult[list[T]]]],
) -> Steps[QueryResult[list[T]]]:
    """Joins the rows that `fetch` returns for each peering. `acl` is the filter for our own rows."""
    index, peerings, watch = store.peerings.all()
    imported = copy(acl)
    rows: list[T] = []
    watches = []
    imported.authorizer = acl.authorizer.for_imported()
    for peering in peerings:
        found = yield from fetch(store.catalog_of(peering.name), imported)
        index = max(index, found.index)
        rows += found.value
        watches.append(found.watch)
    acl.note(not imported.has_hidden)
    return QueryResult(index, rows, watch.merged(*watches))
