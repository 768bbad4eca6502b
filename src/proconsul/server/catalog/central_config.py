"""`?merge-central-config`: completes proxies when they are read, for those that have no agent to do it."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.config_entries.kinds import PROXY_CONFIG_GLOBAL, PROXY_DEFAULTS
from proconsul.domain.mesh.config_entries.resolve import (
    Find,
    merged,
    request_for,
    resolve,
    takes_defaults,
)
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps


def merge_rows[T](
    store: Store, result: QueryResult[list[T]], merge: Callable[[T, Find], T]
) -> Steps[QueryResult[list[T]]]:
    """Applies one of the functions below to each row. A blocking query also ends when an entry changes."""
    index, _, watch = store.config_entries.get(PROXY_DEFAULTS, PROXY_CONFIG_GLOBAL)
    rows = []
    for row in result.value:
        rows.append(merge(row, store.config_entries.find))
        yield
    return QueryResult(max(index, result.index), rows, watch.merged(result.watch))


def merged_instance(store: Store, node: str, service_id: str) -> QueryResult[c.NodeService | None]:
    """Returns one instance with its defaults, or None if it is not registered."""
    index, service, watch = store.catalog.watch_instance(node, service_id)
    entries = store.config_entries.read(lambda find: service and merge_service(service, find))
    return QueryResult(max(index, entries.index), entries.value, watch.merged(entries.watch))


def merge_service(service: c.NodeService, find: Find) -> c.NodeService:
    if not takes_defaults(service):
        return service
    return merged(service, resolve(request_for(service), find))


def merge_instance(row: c.CheckServiceNode, find: Find) -> c.CheckServiceNode:
    return replace(row, service=merge_service(row.service, find))


def merge_service_node(row: Any, find: Find) -> Any:
    """`row` is a `ServiceNode`, whose copied fields are unknown to type checkers."""
    service = c.NodeService(row.service_kind, service=row.service_name, proxy=row.service_proxy)
    return replace(row, service_proxy=merge_service(service, find).proxy)
