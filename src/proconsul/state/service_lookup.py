"""Finds the instances that answer for a service's name, with Consul's blocking index for them."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from itertools import islice

from proconsul.domain.catalog import TERMINATING_GATEWAY
from proconsul.state.catalog import service_index
from proconsul.state.tables import (
    CHECKS,
    EXTINCTION,
    GATEWAY_SERVICES,
    NODES,
    SERVICES,
    InstanceKey,
    Tables,
)
from proconsul.state.watch import Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import ROWS_PER_STEP
from proconsul.util.untracked import untracked

_SPELLINGS_KEPT_MIN = 1024
"""The spellings of a service's name are cached if it has more instances than this."""


class ServiceLookup:
    """Looks up a service in any case of letters, or the proxies and gateways that represent it."""

    __slots__ = ("_kept_spellings", "_spellings_version", "_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._kept_spellings: dict[int, tuple[object, tuple[str, ...]]] = {}
        """Large groups of instances, each with the different names in it, by the `id` of the group."""
        self._spellings_version = (-1, 0)
        """The version of the services for which `_kept_spellings` is valid."""

    def _spellings(self, t: Tables, group: dict[InstanceKey, str]) -> Iterable[str]:
        """Returns the different names in a group. Those of large groups are kept until a service changes."""
        if len(group) <= _SPELLINGS_KEPT_MIN:
            return dict.fromkeys(group.values())
        version = (self._watches.generation, t.max_index(SERVICES))
        if self._spellings_version != version:
            self._spellings_version, self._kept_spellings = version, {}
        kept = self._kept_spellings
        if id(group) not in kept:
            kept[id(group)] = group, tuple(dict.fromkeys(group.values()))
        return kept[id(group)][1]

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
            groups += [
                t.service_names.get(at[0])
                for at in sorted(t.gateway_names.get(go_lower(name), ()))
                if t.gateway_services[at].gateway_kind == TERMINATING_GATEWAY
            ]
        found = [group for group in groups if group]
        names = {service: None for group in found for service in self._spellings(t, group)}
        if tags and not connect:  # anybody may ask for one tag after the other
            lower, some = go_lower(name), islice(tags, ROWS_PER_STEP)
            tagged = (t.service_tags.get((lower, tag), {}) for tag in some)
            fewest, with_many = min(tagged, key=len), t.service_tags.get((lower, None))
            found = [fewest | with_many if with_many else fewest]
        shown = {service for service in names if readable(service)}
        if len(shown) == len(names):
            return [untracked(list(group)) for group in found], names
        if not shown:
            return [], names
        return [
            [key for key, service in group.items() if service in shown] for group in found
        ], names

    def seen(
        self, name: str, names: dict[str, None], connect: bool, *, checks: bool
    ) -> tuple[int, Watch]:
        """Returns the blocking index and the watch for a service whose instances have these `names`.

        If it has no instances, or if proxies answer for it, the answer also depends on other rows.
        """

        def index_now() -> int:
            return self._service_index(self._tables(), name, names, connect, checks=checks)

        own: list[Hashable] = [("connect" if connect else "service", go_lower(name))]
        if connect:
            own.append(GATEWAY_SERVICES)
        keys = (*own, *(("service", go_lower(other)) for other in names))
        is_known = bool(names) and not connect
        return index_now(), Watch(self._watches, keys, index_now if is_known else None)

    @staticmethod
    def _service_index(
        t: Tables, name: str, names: dict[str, None], connect: bool, *, checks: bool
    ) -> int:
        """Returns the highest index of the named services.

        For a missing service, this is the index at which a service last vanished.
        """
        tables = (NODES, SERVICES, CHECKS) if checks else (NODES, SERVICES)
        least = 1
        if connect:
            behind = (t.gateway_services[at] for at in t.gateway_names.get(go_lower(name), ()))
            least = max((row.modify_index for row in behind), default=1)
        if not names and EXTINCTION in t.index:
            return max(t.index[EXTINCTION], least)
        found = [
            t.index.get(service_index(service)) or t.max_index(*tables)
            for service in names or (name,)
        ]
        return max(*found, least)
