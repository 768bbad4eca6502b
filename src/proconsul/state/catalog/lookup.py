"""Finds the instances that answer for a service's name, with Consul's blocking index for them."""

from collections.abc import Callable, Hashable
from itertools import chain

from proconsul.domain.catalog.types import TERMINATING_GATEWAY
from proconsul.state.catalog.indexes import service_index
from proconsul.state.catalog_watches import CatalogWatches
from proconsul.state.gateways import effective_links
from proconsul.state.tables import (
    CHECKS,
    EXTINCTION,
    NODES,
    SERVICES,
    InstanceKey,
    Tables,
)
from proconsul.state.watch import Watch
from proconsul.util.gocase import go_lower


class ServiceLookup:
    """Looks up a service in any case of letters, or the proxies and gateways that represent it."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: CatalogWatches) -> None:
        self._tables = tables
        self._watches = watches

    def instances(
        self,
        t: Tables,
        name: str,
        connect: bool,
        readable: Callable[[str], bool],
        tags: frozenset[str],
    ) -> tuple[list[list[InstanceKey]], dict[str, None]]:
        """Returns the keys of the instances, in groups, and all spellings of their services' names.

        With `tags`, instances without them may be left out.
        """
        groups = [(t.connect_names if connect else t.service_names).get(go_lower(name))]
        if connect:  # terminating gateways answer for services without proxies
            groups += map(t.service_names.get, _terminating(t, go_lower(name)))
        found = [group for group in groups if group]
        names = dict.fromkeys(chain.from_iterable(group.values() for group in found))
        if tags and not connect:  # anybody may ask for one tag after the other
            lower = go_lower(name)
            tagged = (t.service_tags.get((lower, tag), {}) for tag in tags)
            fewest = min(tagged, key=len)
            with_many = t.service_tags.get((lower, None))
            found = [fewest | with_many if with_many else fewest]
        shown = {service for service in names if readable(service)}
        if len(shown) == len(names):
            return [list(group) for group in found], names
        if not shown:
            return [], names
        return [
            [key for key, service in group.items() if service in shown] for group in found
        ], names

    def index_and_watch(
        self, name: str, names: dict[str, None], connect: bool, *, checks: bool
    ) -> tuple[int, Watch]:
        """Returns the blocking index and the watch for a service whose instances have these `names`.

        If it has no instances, or if proxies answer for it, the result also depends on other rows.
        """
        t = self._tables()
        lower = go_lower(name)
        if names and not connect:
            key = ("service", lower)

            def index_now() -> int:
                own = self._index_of(self._tables(), lower, checks=checks)
                return max(own, self._watches.local_index(key), 1)

            return index_now(), self._watches.watch((key,), index_now)
        indexes = [] if names else [self._index_of_missing(t, lower, checks=checks)]
        keys: list[Hashable] = [("service", lower)]
        if connect:
            services = {*map(go_lower, names), *_terminating(t, lower)}
            keys = [("connect", lower), ("gateways-of", lower), *(("service", s) for s in services)]
            indexes += (self._index_of(t, service, checks=checks) for service in services)
            indexes += (
                t.gateway_services[at].modify_index for at in t.gateway_names.get(lower, ())
            )
        index = max(*indexes, self._watches.local_index(*keys), 1)
        return index, self._watches.watch(tuple(keys))

    def _index_of(self, t: Tables, service: str, *, checks: bool) -> int:
        if service not in t.service_names:
            return self._last_extinction(t)
        return _own_index(t, service, checks=checks)

    def _index_of_missing(self, t: Tables, service: str, *, checks: bool) -> int:
        """Returns the index at which a service last vanished, or that of the catalog if none has."""
        fallback = 0 if EXTINCTION in t.index else _own_index(t, service, checks=checks)
        return max(self._last_extinction(t), fallback)

    def _last_extinction(self, t: Tables) -> int:
        return max(t.max_index(EXTINCTION), self._watches.local_index(EXTINCTION))


def _own_index(t: Tables, service: str, *, checks: bool) -> int:
    tables = (NODES, SERVICES, CHECKS) if checks else (NODES, SERVICES)
    return t.index.get(service_index(service)) or t.max_index(*tables)


def _terminating(t: Tables, service: str) -> list[str]:
    """Returns the terminating gateways of a service, also those without instances. Names are lower case."""
    rows = effective_links(t, t.gateway_names.get(service, ()))
    return [go_lower(row.gateway.name) for row in rows if row.gateway_kind == TERMINATING_GATEWAY]
