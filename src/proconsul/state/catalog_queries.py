"""Reads of nodes, services and checks, with Consul's blocking indexes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from functools import partial, reduce
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import TypeVar

from proconsul.domain.catalog import (
    ANY_STATE,
    TERMINATING_GATEWAY,
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeInfo,
    NodeService,
    NodeServices,
    ServiceNode,
    Weights,
)
from proconsul.state.catalog import get_check, get_service, kind_index, own_addresses, service_index
from proconsul.state.tables import (
    CHECKS,
    EXTINCTION,
    GATEWAY_SERVICES,
    NODES,
    SERVICES,
    InstanceKey,
    NodeRows,
    Tables,
)
from proconsul.state.watch import Answer, Watch, WatchRegistry
from proconsul.util.distinct import DistinctTexts
from proconsul.util.steps import (
    ROWS_PER_STEP,
    SORTED_AT_ONCE,
    UNITS_PER_ROW,
    Steps,
    chosen,
    chosen_by_cost,
    mapped,
    ordered,
)
from proconsul.util.untracked import untracked

T = TypeVar("T")

_UUID_PREFIX_LENGTH_MIN = 2
_SPELLINGS_KEPT_MIN = 1024
"""The spellings of a service's name are cached if it has more instances than this."""
_MERGED_WATCHES_MAX = 64
"""A query about more services than this watches the whole catalog."""

TAGS_PER_ROW = 8
"""Tags that cost as much as an instance. A service's instances can have a million together."""


def _any_name(_name: str) -> bool:
    return True


def has_meta(meta: dict[str, str] | None, wanted: dict[str, str] | None) -> bool:
    """Whether `meta` contains all pairs of `wanted`."""
    if not wanted:
        return True
    return meta is not None and wanted.items() <= meta.items()


def tags_cost(tags: list[str] | None) -> int:
    """Returns the `Effort` of comparing an instance's tags in any case of letters."""
    return 2 * len(tags) + sum(map(len, tags)) // 8 if tags else 0


def _with_tags(
    rows: list[T], tags_of: Callable[[T], list[str] | None], wanted: frozenset[str]
) -> Steps[list[T]]:
    """Returns the rows that have all `wanted` tags, which are in lower case."""
    return chosen_by_cost(
        rows,
        lambda row: wanted.issubset(map(str.lower, tags_of(row) or ())),
        lambda row: tags_cost(tags_of(row)),
    )


class CatalogQueries:
    """Reads of nodes, services and checks. Every list is sorted by node, then by service or check ID.

    Long results are computed in steps, and all of them show the state at the first step.
    """

    __slots__ = ("_kept_spellings", "_spellings_version", "_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._kept_spellings: dict[int, tuple[object, tuple[str, ...]]] = {}
        """Large groups of instances, each with the different names in it, by the `id` of the group."""
        self._spellings_version = (-1, 0)
        """The version of the services for which `_kept_spellings` is valid."""

    def _index_of(self, *tables: str) -> int:
        return max(self._tables().max_index(*tables), 1)

    def _seen(self, tables: tuple[str, ...], *keys: Hashable) -> tuple[int, Watch]:
        """The index of `tables`, and the watch of `keys`, for an answer from rows of these tables."""
        watch = Watch(self._watches, keys, partial(self._index_of, *tables))
        return self._index_of(*tables), watch

    def version(self) -> Answer[None]:
        """The index of the last change of nodes and services."""
        index, watch = self._seen((NODES, SERVICES), NODES, SERVICES)
        return Answer(index, None, watch)

    def merged(self, first: Watch, of_services: list[Watch]) -> Watch:
        """Returns a watch that fires when one of these would. For many, any catalog change fires it."""
        if len(of_services) > _MERGED_WATCHES_MAX:
            # `first` is the oldest watch, so the result covers all changes since the query began.
            of_services = [Watch(self._watches, (NODES, SERVICES, CHECKS))]
        return reduce(Watch.merged, of_services, first)

    # --- nodes

    def nodes(
        self, meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> Steps[Answer[list[Node]]]:
        """All nodes whose metadata contains `meta`; if they are not `readable`, only their index."""
        t = self._tables()
        index, watch = self._seen((NODES,), NODES)
        rows = untracked(list(t.nodes.values())) if readable else []
        if meta:
            rows = yield from chosen(rows, lambda row: has_meta(row.meta, meta))
        return Answer(index, (yield from ordered(rows, key=lambda row: row.node.lower())), watch)

    def node(self, name: str) -> Answer[Node | None]:
        index, watch = self._seen((NODES,), ("node", name.lower()))
        return Answer(index, self._tables().nodes.get(name.lower()), watch)

    def node_by_id(self, node_id: str) -> Answer[Node | None]:
        t = self._tables()
        key = t.node_ids.get(node_id.lower())
        row = t.nodes[key] if key is not None else None
        index, watch = self._seen((NODES,), NODES)
        return Answer(index, row, watch)

    def node_services(
        self, name_or_id: str, readable: Callable[[str], bool] = _any_name
    ) -> Steps[Answer[NodeServices | None]]:
        """A node, by name or by an unambiguous prefix of its ID, and its services.

        A node that is not `readable` is answered as if it did not exist, also with the same index.
        """
        key = name_or_id.lower()
        missing = Watch(self._watches, (("node", key), NODES))
        if key not in self._tables().nodes:
            key = yield from self._with_id_prefix(key)
        t = self._tables()
        node = t.nodes.get(key)
        if node is None or not readable(node.node):
            return Answer(1, None, missing)
        index, watch = self._seen((NODES, SERVICES), ("node", key), ("node-services", key))
        services = yield from _in_order(t.services.get(key, {}))
        return Answer(index, NodeServices(node, {row.id: row for row in services}), watch)

    def _with_id_prefix(self, prefix: str) -> Steps[str]:
        """Returns the key of the only node whose ID begins with `prefix`; "" if there is none."""
        if len(prefix) < _UUID_PREFIX_LENGTH_MIN or prefix.strip("0123456789abcdef-"):
            return ""
        ids, found = list(self._tables().node_ids), list[str]()
        for start in range(0, len(ids), SORTED_AT_ONCE):
            batch = ids[start : start + SORTED_AT_ONCE]
            found += [node_id for node_id in batch if node_id.startswith(prefix)]
            yield
        return self._tables().node_ids.get(found[0], "") if len(found) == 1 else ""

    # --- one row as it is now, for those who decide on a write

    def node_row(self, name: str) -> Node | None:
        """Returns a node, without the index and the watch that `node` adds."""
        return self._tables().nodes.get(name.lower())

    def instance(self, node: str, service_id: str) -> NodeService | None:
        """A service of a node; both names in any case of letters, as writes find them."""
        return get_service(self._tables(), node, service_id)

    def count_of_kind(self, kind: str) -> int:
        """The number of instances of a kind, such as mesh gateways."""
        return len(self._tables().service_kinds.get(kind, ()))

    def has_service(self, name: str) -> bool:
        """Whether a service has instances, in any case of letters."""
        return bool(self._tables().service_names.get(name.lower()))

    def spelled(self, service: str) -> str:
        """A service's name as its first instance has it: queries find it in any case of letters."""
        t = self._tables()
        for node, service_id in t.service_names.get(service.lower(), ()):
            return t.services[node][service_id].service
        return service

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        """A check of a node; both names in any case of letters."""
        return get_check(self._tables(), node, check_id)

    # --- services

    def services(
        self, node_meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> Steps[Answer[dict[str, list[str]]]]:
        """Names of all services and the union of their instances' tags, both sorted.

        If none is `readable`, only their index.
        """
        t = self._tables()
        tables = (NODES, SERVICES) if node_meta else (SERVICES,)
        index, watch = self._seen(tables, *tables)
        unique = defaultdict[str, DistinctTexts](DistinctTexts)
        rows_of = t.node_views.moment().get
        seen = 0
        keys = untracked(list(t.services)) if readable else []
        for key in (yield from _with_meta(keys, rows_of, node_meta)):
            _, instances, *_ = _present(rows_of(key))
            for service in list(instances.values()):
                tags = service.tags or ()
                unique[service.service].add(tags)
                seen += 1 + len(tags) // TAGS_PER_ROW
                if seen >= ROWS_PER_STEP:
                    seen = 0
                    yield
        found: dict[str, list[str]] = {}
        for name in (yield from ordered(list(unique))):
            found[name] = yield from unique.pop(name).take_sorted()
            seen += 1 + tags_cost(found[name][:SORTED_AT_ONCE]) // UNITS_PER_ROW
            if seen >= ROWS_PER_STEP:
                seen = 0
                yield
        return Answer(index, found, watch)

    def service_nodes(
        self,
        name: str,
        *,
        tags: Iterable[str] = (),
        address: str = "",
        node_meta: dict[str, str] | None = None,
        connect: bool = False,
        readable: Callable[[str], bool] = _any_name,
    ) -> Steps[Answer[list[ServiceNode]]]:
        """Instances of a service, or of any that has `address`, with their nodes' data, flat.

        Those whose service is not `readable` count for the index only.
        """

        def make(rows: NodeRows, keys: list[str]) -> Steps[list[ServiceNode]]:
            node, services, *_ = rows
            if not has_meta(node.meta, node_meta):
                return []
            found = [services[key] for key in keys]
            if address:
                found = yield from chosen(found, lambda row: address in own_addresses(row))
            if len(found) > ROWS_PER_STEP:
                return (yield from mapped(found, partial(service_node, node)))
            return [service_node(node, service) for service in found]

        t = self._tables()
        tags, rows_of = frozenset(map(str.lower, tags)), t.node_views.moment().get
        if address and not name:
            tags, node_meta = frozenset(), None
            index, watch = self._seen((NODES, SERVICES), NODES, SERVICES)
            groups = [untracked(list(t.service_addresses.get(address, ())))]
        else:
            groups, names = self._instances(t, name, connect, readable, tags)
            index, watch = self._seen_service(name, names, connect, checks=False)
        rows = yield from _by_node(groups, rows_of, make)
        if tags:
            rows = yield from _with_tags(rows, lambda row: row.service_tags, tags)
        return Answer(index, rows, watch)

    def check_service_nodes(
        self,
        name: str,
        *,
        tags: Iterable[str] = (),
        connect: bool = False,
        readable: Callable[[str], bool] = _any_name,
    ) -> Steps[Answer[list[CheckServiceNode]]]:
        """Instances of a service with their nodes and checks.

        With `connect`, these are the instances that answer for it in the mesh. Changes of other services do
        not wake the caller. Instances whose service is not `readable` count for the index only.
        """

        t = self._tables()
        tags, rows_of = frozenset(map(str.lower, tags)), t.node_views.moment().get
        groups, names = self._instances(t, name, connect, readable, tags)
        index, watch = self._seen_service(name, names, connect, checks=True)
        rows = yield from _by_node(groups, rows_of, _instances_of)
        if tags:
            rows = yield from _with_tags(rows, lambda row: row.service.tags, tags)
        return Answer(index, rows, watch)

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

    def _instances(
        self,
        t: Tables,
        name: str,
        connect: bool,
        readable: Callable[[str], bool],
        tags: frozenset[str],
    ) -> tuple[list[list[InstanceKey]], dict[str, None]]:
        """(keys of instances in groups that follow each other, names of all their services).

        With `tags`, instances without them may be left out.
        """
        groups = [(t.connect_names if connect else t.service_names).get(name.lower())]
        if connect:  # terminating gateways answer for services without proxies
            groups += [
                t.service_names.get(at[0])
                for at in sorted(t.gateway_names.get(name.lower(), ()))
                if t.gateway_services[at].gateway_kind == TERMINATING_GATEWAY
            ]
        found = [group for group in groups if group]
        names = {service: None for group in found for service in self._spellings(t, group)}
        if tags and not connect:  # anybody may ask for one tag after the other
            lower, some = name.lower(), islice(tags, ROWS_PER_STEP)
            tagged = (t.service_tags.get((lower, tag), {}) for tag in some)
            found = [min(tagged, key=len)]
        shown = {service for service in names if readable(service)}
        if len(shown) == len(names):
            return [untracked(list(group)) for group in found], names
        if not shown:
            return [], names
        return [
            [key for key, service in group.items() if service in shown] for group in found
        ], names

    def _seen_service(
        self, name: str, names: dict[str, None], connect: bool, *, checks: bool
    ) -> tuple[int, Watch]:
        """The index and the watch of the instances of a service, which have `names`.

        If there are none, or others answer for it, the caller may also have looked at other rows.
        """

        def index_now() -> int:
            return self._service_index(self._tables(), name, names, connect, checks=checks)

        own: list[Hashable] = [("connect" if connect else "service", name.lower())]
        if connect:
            own.append(GATEWAY_SERVICES)
        keys = (*own, *(("service", other.lower()) for other in names))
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
            behind = (t.gateway_services[at] for at in t.gateway_names.get(name.lower(), ()))
            least = max((row.modify_index for row in behind), default=1)
        if not names and EXTINCTION in t.index:
            return max(t.index[EXTINCTION], least)
        found = [
            t.index.get(service_index(service)) or t.max_index(*tables)
            for service in names or (name,)
        ]
        return max(*found, least)

    def service_dump(
        self, kind: str | None = None, *, readable: bool = True
    ) -> Steps[Answer[list[CheckServiceNode]]]:
        """All instances with nodes and checks, or those of one kind ("" is typical).

        If they are not `readable`, only their index.
        """
        t = self._tables()
        if kind is None:
            index, watch = self._seen((NODES, SERVICES, CHECKS), NODES, SERVICES, CHECKS)
        else:
            index, watch = self._seen((kind_index(kind),), ("kind", kind))
        rows_of = t.node_views.moment().get
        if kind:
            keys = untracked(list(t.service_kinds.get(kind, ()))) if readable else []
            return Answer(index, (yield from _by_node([keys], rows_of, _instances_of)), watch)
        rows: list[CheckServiceNode] = untracked([])
        for key in untracked(list(t.node_keys)) if readable else ():
            of_node = _present(rows_of(key))
            if len(of_node[1]) > ROWS_PER_STEP:
                in_order = yield from ordered(list(of_node[1]))
                rows += yield from _instances_of(_present(rows_of(key)), in_order)
            else:
                rows += yield from _instances_of(of_node, sorted(of_node[1]))
            yield
        if kind is not None:
            rows = yield from chosen(rows, lambda row: not row.service.kind)
        return Answer(index, rows, watch)

    def mesh_dump(self, *, readable: bool) -> Steps[Answer[list[CheckServiceNode]]]:
        """Returns the instances that accept calls from the mesh, if they are `readable`."""
        t = self._tables()
        index, watch = self._seen((NODES, SERVICES, CHECKS), NODES, SERVICES, CHECKS)
        gateways = t.service_kinds.get(TERMINATING_GATEWAY, ())
        keys = [*chain.from_iterable(t.connect_names.values()), *gateways] if readable else []
        rows = yield from _by_node([keys], t.node_views.moment().get, _instances_of)
        return Answer(index, rows, watch)

    def last_change(self, service: str) -> int:
        """Returns an index since which no instance with exactly this name has changed."""
        return self._tables().index.get(service_index(service)) or self._index_of(
            NODES, SERVICES, CHECKS
        )

    # --- checks

    def node_checks(self, node: str, *, readable: bool = True) -> Steps[Answer[list[HealthCheck]]]:
        """The checks of a node and of its services; if they are not `readable`, only their index."""
        index, watch = self._seen((CHECKS,), ("node-checks", node.lower()))
        checks = self._tables().checks.get(node.lower(), {}) if readable else {}
        return Answer(index, (yield from _in_order(checks)), watch)

    def nodes_with_check(self, check_id: str) -> Steps[list[str]]:
        """The names of the nodes that have such a check of their own or of a service."""
        nodes = list(self._tables().nodes.values())
        found = yield from chosen(nodes, lambda row: self.check(row.node, check_id) is not None)
        return [row.node for row in found]

    def service_checks(
        self, name: str, node_meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> Steps[Answer[list[HealthCheck]]]:
        """The checks of all instances of a service; if they are not `readable`, only their index."""
        t = self._tables()
        index, watch = self._seen((CHECKS,), ("check-service", name.lower()))
        if node_meta:
            index = t.index.get(service_index(name)) or self._index_of(NODES, SERVICES, CHECKS)
            watch = Watch(self._watches, (("check-service", name.lower()), NODES))
        if not readable:
            return Answer(index, [], watch)
        rows_of = t.node_views.moment().get
        keys = yield from ordered(untracked(list(t.check_services.get(name.lower(), ()))))
        rows: list[HealthCheck] = untracked([])
        for count, (node_key, at) in enumerate(keys, start=1):
            node, _, checks, _ = _present(rows_of(node_key))
            if has_meta(node.meta, node_meta):
                rows.append(checks[at])
            if count % ROWS_PER_STEP == 0:
                yield
        return Answer(index, rows, watch)

    def checks_in_state(
        self, state: str, node_meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> Steps[Answer[list[HealthCheck]]]:
        """All checks of one status, or of any; if they are not `readable`, only their index."""
        t = self._tables()
        index, watch = self._seen((CHECKS,), *((CHECKS, NODES) if node_meta else (CHECKS,)))
        rows_of = t.node_views.moment().get
        rows: list[HealthCheck] = untracked([])
        seen = 0
        keys = untracked(list(t.node_keys)) if readable else []
        for key in (yield from _with_meta(keys, rows_of, node_meta)):
            _, _, checks, _ = _present(rows_of(key))
            seen += 1 + len(checks)
            found = (yield from _in_order(checks)) if len(checks) > 1 else checks.values()
            rows += found if state == ANY_STATE else [row for row in found if row.status == state]
            if seen >= ROWS_PER_STEP:
                seen = 0
                yield
        return Answer(index, rows, watch)

    # --- dumps

    def node_dump(
        self, name: str | None = None, *, readable: bool = True
    ) -> Steps[Answer[list[NodeInfo]]]:
        """All nodes with everything on them, or one; if they are not `readable`, only their index."""
        t = self._tables()
        tables = (NODES, SERVICES, CHECKS)
        if name is None:
            keys = untracked(list(t.node_keys))
            index, watch = self._seen(tables, *tables)
        else:
            key = name.lower()
            keys = [key] if key in t.nodes else []
            watched = (("node", key), ("node-services", key), ("node-checks", key))
            index, watch = self._seen(tables, *watched)
        rows_of = t.node_views.moment().get
        rows: list[NodeInfo] = untracked([])
        seen = 0
        for key in keys if readable else ():
            rows.append((yield from _node_info(_present(rows_of(key)))))
            seen += 1 + len(rows[-1].services or ()) + len(rows[-1].checks or ())
            if seen >= ROWS_PER_STEP:
                seen = 0
                yield
        return Answer(index, rows, watch)


def _present(rows: NodeRows | None) -> NodeRows:
    """The rows of a node that was there when the query began."""
    if rows is None:
        raise AssertionError("a node of this moment is missing")
    return rows


def _with_meta(
    keys: list[str], rows_of: Callable[[str], NodeRows | None], wanted: dict[str, str] | None
) -> Steps[list[str]]:
    """Returns the keys of the nodes whose metadata contains `wanted`."""
    if not wanted:
        return keys
    return (
        yield from chosen_by_cost(
            keys,
            lambda key: has_meta(_present(rows_of(key))[0].meta, wanted),
            lambda _key: 2 * len(wanted),
        )
    )


def _in_order(rows: dict[str, T]) -> Steps[list[T]]:
    """Returns the rows of one node, as they are at the first step, in the order of their keys."""
    if len(rows) <= ROWS_PER_STEP:  # so few are sorted quickly even if their keys are long
        return [rows[key] for key in sorted(rows)]
    rows = dict(rows)
    return (yield from mapped((yield from ordered(list(rows))), rows.__getitem__))


def _node_info(rows: NodeRows) -> Steps[NodeInfo]:
    node, services, checks, _ = rows
    if len(services) > ROWS_PER_STEP:
        checks = dict(checks)  # they may change while the services are sorted
    return NodeInfo(
        node.id,
        node.node,
        node.address,
        node.tagged_addresses,
        node.meta,
        (yield from _in_order(services)) or None,
        (yield from _in_order(checks)) or None,
    )


def _instances_of(rows: NodeRows, keys: list[str]) -> Steps[list[CheckServiceNode]]:
    """Services of one node with it and their checks: those of the node first, then their own."""
    node, services, checks, made = rows
    missing = {key: services[key] for key in keys if key not in made}
    if missing:
        by_service: dict[str, list[HealthCheck]] = {"": []}
        for count, check in enumerate((yield from _in_order(checks)), start=1):
            by_service.setdefault(check.service_id.lower(), []).append(check)
            if count % ROWS_PER_STEP == 0:
                yield
        for count, (key, service) in enumerate(missing.items(), start=1):
            own = by_service[""] + by_service.get(key, [])
            made[key] = CheckServiceNode(node, service, own or None)
            if count % ROWS_PER_STEP == 0 or len(own) > SORTED_AT_ONCE:
                yield
    return [made[key] for key in keys]


def _by_node(
    groups: Iterable[list[InstanceKey]],
    rows_of: Callable[[str], NodeRows | None],
    make: Callable[[NodeRows, list[str]], Steps[list[T]]],
) -> Steps[list[T]]:
    """Calls `make` for each node with the keys of its instances, and joins the results, group by group.

    `make` must take what it needs from the rows in its first step, because they may change afterwards.
    """
    found: list[T] = untracked([])
    for group in groups:
        keys = yield from ordered(group)
        made = 0
        for node_key, of_node in groupby(keys, key=itemgetter(0)):
            services = [key for _, key in of_node]
            found += yield from make(_present(rows_of(node_key)), services)
            made += len(services)
            if made >= ROWS_PER_STEP:
                made = 0
                yield
    return found


def service_node(node: Node, service: NodeService) -> ServiceNode:
    return ServiceNode(
        node.id,
        node.node,
        node.address,
        node.datacenter,
        node.tagged_addresses,
        node.meta,
        service.kind,
        service.id,
        service.service,
        service.tags or [],
        service.address,
        service.tagged_addresses or None,
        service.weights or Weights(),
        service.meta or {},
        service.port,
        service.enable_tag_override,
        service.proxy,
        service.connect,
        service.create_index,
        service.modify_index,
    )
