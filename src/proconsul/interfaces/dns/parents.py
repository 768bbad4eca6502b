"""Names that exist only because other names are below them (RFC 8020).

A service `web` with the tag `a.b` has the name `a.b.web.service.consul`. A resolver that minimises its
questions (RFC 9156) first asks for `b.web.service.consul`, and stops if that does not exist. The same
holds for dots in the names of nodes and prepared queries. Consul answers that they do not exist.

Clients may ask for any name. So the names are indexed once per change of the rows, instead of being
searched for each question. Names that only the template of a prepared query would answer are missing.
"""

import logging
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from proconsul.domain.catalog.types import CheckServiceNode, Node
from proconsul.domain.queries.types import PreparedQuery
from proconsul.interfaces.dns import addresses
from proconsul.interfaces.dns.lookups import Lookups
from proconsul.interfaces.dns.questions import (
    Lookup,
    NodeLookup,
    QueryLookup,
    ServiceQuestion,
    datacenter_above,
)
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.single_flight import SingleFlight
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps
from proconsul.wire import dns
from proconsul.wire.dns import Name

log = logging.getLogger("proconsul.dns")

INDEXES_MAX = 256
ELSEWHERE_S = 1.0
"""How long names from other servers and names of prepared queries are cached."""
NAMES_MAX = 100_000
"""The most names in one index. Further names are treated as missing."""


class _Index(NamedTuple):
    rows: object
    """The rows from which it was built. While the state does not change, queries return this object."""
    names: SingleFlight[set[str]]
    until: float
    """The time, in seconds of the clock, until which the rows are not requested again."""


class Parents:
    """Finds out if names have others below them. `clock` returns seconds."""

    def __init__(self, settings: DnsSettings, clock: Callable[[], float]) -> None:
        self._settings = settings
        self._clock = clock
        self._indexes: dict[Hashable, _Index] = {}

    async def has_names_below(self, labels: Name, lookup: Lookup | None, lookups: Lookups) -> bool:
        """Returns True if there are names below `labels`, which have no records of their own.

        `labels` are in lower case and without the domain. `lookup` is their lookup, which found nothing.

        Raises `ProconsulError`, `TimeoutError` if a datacenter is not known, and `MustWait` like `lookups`.
        """
        datacenter = datacenter_above(labels, self._settings.datacenter.lower())
        if datacenter is not None:
            return await lookups.has_datacenter(datacenter) or await _is_peer(labels, lookups)
        if labels[0].startswith(b"_"):  # nothing is below these names of RFC 2782
            return False
        try:
            return await self._ends_names(lookup, lookups)
        except (ProconsulError, TimeoutError) as error:
            log.debug("names below %s are not known: %s", dns.text_of(labels), error)
            return False

    async def _ends_names(self, lookup: Lookup | None, lookups: Lookups) -> bool:
        match lookup:
            case ServiceQuestion(
                service, datacenter, tag, connect=False, ingress=False, peer=peer
            ) if tag:

                async def instances(where: str) -> Any:
                    return (await lookups.service(ServiceQuestion(service, where, peer=peer))).nodes

                async def ends_tags(where: str) -> bool:
                    key = ("service", service, where, peer)
                    fetch = partial(instances, where)
                    return tag in await self._names(
                        key, fetch, self._tags, lookups, is_invented_if_empty=True
                    )

                if not lookups.searched:
                    return await ends_tags(datacenter)
                everywhere = map(ends_tags, (datacenter, *lookups.searched))
                return any(await run_concurrently("tags", everywhere))
            case NodeLookup(node, datacenter, peer):

                async def nodes() -> Any:
                    return (await lookups.nodes(datacenter, peer)).nodes

                key = "node", datacenter, peer
                return node in await self._names(
                    key, nodes, _node_names, lookups, is_invented_if_empty=bool(peer)
                )
            case QueryLookup(query, datacenter):

                async def queries() -> Any:
                    found = (await lookups.queries(datacenter)).queries
                    lookups.is_own = False  # servers build this list again for each call
                    return found

                key = "query", "", datacenter
                return query in await self._names(key, queries, _query_names, lookups)
            case _:
                return False

    async def _names(
        self,
        key: Hashable,
        fetch: Callable[[], Any],
        names_of: Callable[[Any], Iterator[Iterable[str]]],
        lookups: Lookups,
        *,
        is_invented_if_empty: bool = False,
    ) -> set[str]:
        known = self._indexes.get(key)
        if known is not None and self._clock() < known.until:
            lookups.is_own = False
            return await known.names
        rows = await fetch()
        # Clients may invent the names of services and peers, which must not displace the indexes of others.
        if not rows and is_invented_if_empty:
            return set()
        if known is None or known.rows is not rows:
            until = 0.0 if lookups.is_own else self._clock() + ELSEWHERE_S
            names = SingleFlight.of_steps(partial(_parents, names_of, rows or ()))
            if len(self._indexes) >= INDEXES_MAX:
                self._indexes.clear()
            known = self._indexes[key] = _Index(rows, names, until)
        return await known.names

    def _tags(self, rows: list[CheckServiceNode]) -> Iterator[Iterable[str]]:
        for row in rows:
            is_shown = addresses.is_healthy(row, only_passing=self._settings.options.only_passing)
            yield (is_shown and row.service.tags) or ()


async def _is_peer(labels: Name, lookups: Lookups) -> bool:
    """Returns True for `<peer>` and `virtual.<peer>`, which end the older names of virtual IPs."""
    if labels[:-1] not in {(), (b"virtual",)}:
        return False
    try:
        return bool((await lookups.nodes(peer=dns.label_text(labels[-1]))).nodes)
    except ProconsulError, TimeoutError:  # Consul 1.8 has no peers
        return False


def _node_names(rows: list[Node]) -> Iterator[Iterable[str]]:
    return ((row.node,) for row in rows)


def _query_names(rows: list[PreparedQuery]) -> Iterator[Iterable[str]]:
    return ((row.name,) for row in rows)


def _parents(names_of: Callable[[Any], Iterator[Iterable[str]]], rows: object) -> Steps[set[str]]:
    """Returns the part after each dot of each name, in lower case.

    Tags may have any length, but names that are too long for a DNS message are left out.
    """
    found: set[str] = set()
    for names in names_of(rows):
        for name in names:
            rest = name.lower() if len(name) < dns.NAME_BYTES_MAX else ""
            while "." in rest:
                rest = rest.partition(".")[2]
                found.add(rest)
            if len(found) > NAMES_MAX:
                return found
        yield
    return found
