"""Selects the instances for a prepared query in one datacenter, and sorts them."""

from __future__ import annotations

from collections.abc import Iterable
from operator import itemgetter
from typing import TypeVar

from proconsul.domain.catalog import CheckServiceNode
from proconsul.domain.prepared_query import PreparedQuery, ServiceQuery
from proconsul.state.catalog_queries import has_meta
from proconsul.state.store import Store
from proconsul.util.clock import Rng
from proconsul.util.steps import SORTED_AT_ONCE, Steps, chosen, mapped, ordered

T = TypeVar("T")

FIRST_WITHIN = 10
"""The requested node is put first only if it is among so many."""


def selected(store: Store, query: PreparedQuery, *, connect: bool) -> Steps[list[CheckServiceNode]]:
    """Returns the healthy instances that the query selects, in the catalog's order."""
    wanted = query.service
    found = yield from store.catalog.check_service_nodes(
        wanted.service, connect=wanted.connect or connect
    )
    return (yield from chosen(found.value, lambda row: is_wanted(wanted, row)))


def shuffled(rows: list[T], rng: Rng) -> Steps[list[T]]:
    """Returns `rows` in random order."""
    if len(rows) <= SORTED_AT_ONCE:
        rows = list(rows)
        rng.shuffle(rows)
        return rows
    drawn = yield from mapped(rows, lambda row: (rng.random(), row))
    drawn = yield from ordered(drawn, key=itemgetter(0))
    return [row for _, row in drawn]


def is_wanted(wanted: ServiceQuery, row: CheckServiceNode) -> bool:
    """Returns True if the instance is healthy enough for the query, and has its tags and metadata."""
    ignored = wanted.ignore_check_ids or ()
    for check in row.checks or ():
        if check.check_id in ignored:
            continue
        if check.status == "critical" or (wanted.only_passing and check.status != "passing"):
            return False
    return (
        has_meta(row.node.meta, wanted.node_meta)
        and has_meta(row.service.meta, wanted.service_meta)
        and _has_tags(row.service.tags, wanted.tags)
    )


def _has_tags(tags: Iterable[str] | None, wanted: Iterable[str] | None) -> bool:
    """True if there are all wanted tags, and none of those with `!`. The case of letters does not matter."""
    own = {tag.lower() for tag in tags or ()}
    return all(
        tag[1:].lower() not in own if tag.startswith("!") else tag.lower() in own
        for tag in wanted or ()
    )


def node_first(node: str, rows: list[CheckServiceNode]) -> list[CheckServiceNode]:
    """Swaps `node` with the first row, if it is among the nearest."""
    for at, row in enumerate(rows[:FIRST_WITHIN]):
        if row.node.node == node:
            rows = list(rows)
            rows[0], rows[at] = rows[at], rows[0]
            break
    return rows
