"""Reads of nodes, services and checks, with Consul's blocking indexes."""

from collections.abc import Callable, Hashable, Iterable
from itertools import chain

from proconsul.domain.catalog.matching import has_meta, has_tags
from proconsul.domain.catalog.types import (
    ANY_STATE,
    API_GATEWAY,
    MESH_GATEWAY,
    PASSING,
    TERMINATING_GATEWAY,
    TYPICAL,
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeInfo,
    NodeService,
    NodeServices,
    ServiceNode,
    connect_target,
    service_node,
)
from proconsul.state.catalog.indexes import kind_index, service_index
from proconsul.state.catalog.likeness import representatives, thinned_service
from proconsul.state.catalog.lookup import ServiceLookup
from proconsul.state.catalog.results import (
    by_node,
    checks_at,
    in_order,
    instances_of,
    node_info,
    nodes_with,
    tags_by_service,
)
from proconsul.state.catalog.services import own_addresses
from proconsul.state.catalog_watches import CatalogWatches
from proconsul.state.tables import (
    CHECKS,
    NODE_EXTINCTION,
    NODES,
    SERVICES,
    InstanceKey,
    NodeRows,
    Tables,
)
from proconsul.state.watch import QueryResult, Watch
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, filter_rows, map_rows, run_to_completion

_UUID_PREFIX_LENGTH_MIN = 2
_MERGED_WATCHES_MAX = 64
"""A query about more services than this watches the whole catalog."""


def _any_name(_name: str) -> bool:
    return True


class CatalogQueries:
    """Reads of nodes, services and checks. Every list is sorted by node, then by service or check ID.

    Scans of instances work in batches, and show the state at the first step.
    """

    __slots__ = ("_lookup", "_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: CatalogWatches) -> None:
        self._tables = tables
        self._watches = watches
        self._lookup = ServiceLookup(tables, watches)

    def _index_of(self, *tables: str) -> int:
        return max(self._tables().max_index(*tables), 1)

    def _index_and_watch(self, tables: tuple[str, ...], *keys: Hashable) -> tuple[int, Watch]:
        """The index of `tables`, and the watch of `keys`, for a result from rows of these tables."""

        def index_now() -> int:
            return max(self._index_of(*tables), self._watches.local_index(*keys))

        return index_now(), self._watches.watch(keys, index_now)

    def version(self) -> QueryResult[None]:
        """The index of the last change of nodes and services."""
        index, watch = self._index_and_watch((NODES, SERVICES), NODES, SERVICES)
        return QueryResult(index, None, watch)

    def merged(self, first: Watch, of_services: list[Watch]) -> Watch:
        """Returns a watch that fires when one of these would. For many, any catalog change fires it."""
        if len(of_services) > _MERGED_WATCHES_MAX:
            # `first` is the oldest watch, so the result covers all changes since the query began.
            of_services = [self._watches.watch((NODES, SERVICES, CHECKS))]
        return first.merged(*of_services)

    # --- nodes

    def nodes(
        self, meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> QueryResult[list[Node]]:
        """All nodes whose metadata contains `meta`; if they are not `readable`, only their index."""
        t = self._tables()
        index, watch = self._index_and_watch((NODES,), NODES)
        keys = nodes_with(t, meta) if readable else ()
        return QueryResult(index, [t.nodes[key] for key in keys], watch)

    def node(self, name: str) -> QueryResult[Node | None]:
        index, watch = self._index_and_watch((NODES,), ("node", go_lower(name)))
        return QueryResult(index, self._tables().nodes.get(go_lower(name)), watch)

    def node_by_id(self, node_id: str) -> QueryResult[Node | None]:
        t = self._tables()
        key = t.node_ids.get(go_lower(node_id))
        row = t.nodes[key] if key is not None else None
        index, watch = self._index_and_watch((NODES,), NODES)
        return QueryResult(index, row, watch)

    def node_services(
        self, name_or_id: str, readable: Callable[[str], bool] = _any_name
    ) -> QueryResult[NodeServices | None]:
        """A node, by name or by an unambiguous prefix of its ID, and its services.

        A node that is not `readable` is answered as if it did not exist, also with the same index.
        """
        t = self._tables()
        key = go_lower(name_or_id)
        missing = self._watches.watch((("node", key), NODES))
        may_be_id = len(key) >= _UUID_PREFIX_LENGTH_MIN and not key.strip("0123456789abcdef-")
        by_id = may_be_id and key not in t.nodes
        if by_id:
            matches = [node for node_id, node in t.node_ids.items() if node_id.startswith(key)]
            key = matches[0] if len(matches) == 1 else ""
        node = t.nodes.get(key)
        if node is None or not readable(node.node):
            # Any change of a node may take an ID away, or make its prefix ambiguous.
            index = t.max_index(NODES) if may_be_id else self._watches.local_index(NODE_EXTINCTION)
            return QueryResult(index or 1, None, missing)
        watched = NODES if by_id else ("node", key)
        index, watch = self._index_and_watch((NODES, SERVICES), watched, ("node-services", key))
        services = {row.id: row.with_default_port() for row in in_order(t.services.get(key, {}))}
        return QueryResult(index, NodeServices(node, services), watch)

    # --- one row as it is now, for those who decide on a write

    def node_row(self, name: str) -> Node | None:
        """Returns a node, without the index and the watch that `node` adds."""
        return self._tables().nodes.get(go_lower(name))

    def instance(self, node: str, service_id: str) -> NodeService | None:
        """A service of a node; both names in any case of letters, as writes find them."""
        return self._tables().service(node, service_id)

    def watch_instance(self, node: str, service_id: str) -> QueryResult[NodeService | None]:
        """A service of a node, with a watch for only that instance."""
        key = ("instance", go_lower(node), go_lower(service_id))
        index, watch = self._index_and_watch((SERVICES,), key)
        row = self.instance(node, service_id)
        return QueryResult(index, row and row.with_default_port(), watch)

    def count_proxies(self) -> int:
        """The number of sidecars and gateways."""
        return sum(len(rows) for kind, rows in self._tables().service_kinds.items() if kind)

    def count_of_kind(self, kind: str) -> int:
        """The number of instances of a kind, such as mesh gateways."""
        return len(self._tables().service_kinds.get(kind, ()))

    def has_instance_of_kind(self, name: str, kind: str) -> bool:
        """Returns True if an instance of a kind, such as a mesh gateway, has exactly this name."""
        t = self._tables()
        keys = t.service_kinds.get(kind, ())
        return any(t.services[node][service_id].service == name for node, service_id in keys)

    def has_service(self, name: str) -> bool:
        """Whether a service has instances, in any case of letters."""
        return bool(self._tables().service_names.get(go_lower(name)))

    def spelled(self, service: str) -> str:
        """A service's name as its first instance has it: queries find it in any case of letters."""
        t = self._tables()
        for node, service_id in t.service_names.get(go_lower(service), ()):
            return t.services[node][service_id].service
        return service

    def spellings(self, service: str) -> Iterable[str]:
        """Returns all spellings of a service's name among its instances."""
        t = self._tables()
        return dict.fromkeys(t.service_names.get(go_lower(service), {}).values())

    def spellings_in_checks(self, service: str) -> Iterable[str]:
        """Returns all spellings of a service's name among checks, which keep it if an instance is renamed."""
        t = self._tables()
        keys = t.check_services.get(go_lower(service), ())
        return {t.checks[node][check_id].service_name for node, check_id in keys}

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        """A check of a node; both names in any case of letters."""
        return self._tables().check(node, check_id)

    # --- services

    def services(
        self, node_meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> Steps[QueryResult[dict[str, list[str]]]]:
        """Names of all services and the union of their instances' tags, both sorted.

        If none is `readable`, only their index.
        """
        t = self._tables()
        tables = (NODES, SERVICES) if node_meta else (SERVICES,)
        index, watch = self._index_and_watch(tables, *tables)
        if node_meta and readable:
            keys = nodes_with(t, node_meta)
            rows = [row for key in keys if key in t.services for row in t.services[key].values()]
            found = yield from tags_by_service((row.service, row.tags) for row in rows)
        else:
            groups = list(t.alike_instances) if readable else []
            found = yield from tags_by_service((name, tags) for name, tags, _ in groups)
        return QueryResult(index, found, watch)

    def typical_names(self) -> Steps[QueryResult[list[str]]]:
        """The sorted names of the services that have an instance which is no proxy or gateway."""
        index, watch = self._index_and_watch((SERVICES,), SERVICES)
        rows = [row for of_node in self._tables().services.values() for row in of_node.values()]
        found = yield from tags_by_service((row.service, None) for row in rows if not row.kind)
        return QueryResult(index, list(found), watch)

    def service_nodes(
        self,
        name: str,
        *,
        tags: Iterable[str] = (),
        address: str = "",
        node_meta: dict[str, str] | None = None,
        connect: bool = False,
        readable: Callable[[str], bool] = _any_name,
    ) -> Steps[QueryResult[list[ServiceNode]]]:
        """Instances of a service, or of any that has `address`, with their nodes' data, flat.

        Those whose service is not `readable` count for the index only.
        """

        def make(rows: NodeRows, keys: list[str]) -> list[ServiceNode]:
            node, services, *_ = rows
            if not has_meta(node.meta, node_meta):
                return []
            found = [services[key] for key in keys]
            if address:
                found = [row for row in found if address in own_addresses(row)]
            return [service_node(node, service) for service in found]

        t = self._tables()
        tags = frozenset(map(go_lower, tags))
        if address and not name:
            tags = frozenset()
            node_meta = None
            index, watch = self._index_and_watch((NODES, SERVICES), NODES, SERVICES)
            groups = [list(t.service_addresses.get(address, ()))]
        else:
            groups, names = self._lookup.instances(t, name, connect, readable, tags)
            index, watch = self._lookup.index_and_watch(name, names, connect, checks=False)
        rows = yield from by_node(t, groups, make)
        if tags:
            rows = yield from filter_rows(rows, lambda row: has_tags(row.service_tags, tags))
        return QueryResult(index, rows, watch)

    def check_service_nodes(
        self,
        name: str,
        *,
        tags: Iterable[str] = (),
        connect: bool = False,
        readable: Callable[[str], bool] = _any_name,
    ) -> Steps[QueryResult[list[CheckServiceNode]]]:
        """Instances of a service with their nodes and checks.

        With `connect`, these are the instances that answer for it in the mesh. Changes of other services do
        not wake the caller. Instances whose service is not `readable` count for the index only.
        """

        t = self._tables()
        tags = frozenset(map(go_lower, tags))
        groups, names = self._lookup.instances(t, name, connect, readable, tags)
        index, watch = self._lookup.index_and_watch(name, names, connect, checks=True)
        rows = yield from by_node(t, groups, instances_of)
        if tags:
            rows = yield from filter_rows(rows, lambda row: has_tags(row.service.tags, tags))
        return QueryResult(index, rows, watch)

    def service_dump(
        self, kind: str | None = None, *, readable: bool = True
    ) -> Steps[QueryResult[list[CheckServiceNode]]]:
        """All instances with nodes and checks, or those of one kind ("" is typical).

        If they are not `readable`, only their index.
        """
        t = self._tables()
        if kind is None:
            index, watch = self._index_and_watch((NODES, SERVICES, CHECKS), NODES, SERVICES, CHECKS)
        else:
            index, watch = self._index_and_watch((kind_index(kind),), ("kind", kind))
        groups = [t.service_kinds.get(kind, {})] if kind else t.service_names.values()
        keys = [key for group in groups for key in group] if readable else []
        rows = yield from by_node(t, [keys], instances_of)
        if kind == TYPICAL:
            rows = [row for row in rows if not row.service.kind]
        return QueryResult(index, rows, watch)

    def neighbourhood(
        self, names: Iterable[str], related_to: str, *, readable: bool, may_thin_out: bool
    ) -> Steps[QueryResult[list[CheckServiceNode]]]:
        """Returns the part of `service_dump` that `ServiceDumpRequest` describes by these two fields.

        With `may_thin_out`, one instance stands for those alike. No filter or rule for nodes may remove it.
        """
        t = self._tables()
        index, watch = self._index_and_watch((NODES, SERVICES, CHECKS), NODES, SERVICES, CHECKS)
        wanted = set(map(go_lower, names))
        # Each service may cost a few hundred microseconds here, and a topology names only one.
        is_thinned = related_to and may_thin_out and len(wanted) == 1
        groups: list[Iterable[InstanceKey]] = [
            thinned_service(t, name) if is_thinned else t.service_names.get(name, ())
            for name in wanted
        ]
        if related_to:
            groups.append(t.connect_names.get(go_lower(related_to), ()))
            groups.append(t.service_upstreams.get(related_to, ()))
            groups.append(t.service_kinds.get(API_GATEWAY, ()))
        keys = list(set().union(*groups)) if readable else []
        if related_to and may_thin_out:
            keys = representatives(t, keys)
        return QueryResult(index, (yield from by_node(t, [keys], instances_of)), watch)

    def mesh_gateways(self) -> QueryResult[list[CheckServiceNode]]:
        """Returns the mesh gateways synchronously, since a datacenter has few."""
        return run_to_completion(self.service_dump(MESH_GATEWAY))

    def mesh_dump(
        self, *, readable: bool, names: Iterable[str] | None = None
    ) -> Steps[QueryResult[list[CheckServiceNode]]]:
        """Returns the `readable` instances that accept calls from the mesh. `names` are in lower case."""
        t = self._tables()
        index, watch = self._index_and_watch((NODES, SERVICES, CHECKS), NODES, SERVICES, CHECKS)
        gateways = t.service_kinds.get(TERMINATING_GATEWAY, {})
        keys: Iterable[InstanceKey] = chain(chain.from_iterable(t.connect_names.values()), gateways)
        if names is not None:
            named = (key for name in names for key in t.service_names.get(name, ()))
            keys = (
                at for at in named if at in gateways or connect_target(t.services[at[0]][at[1]])
            )
        rows = yield from by_node(t, [list(keys) if readable else []], instances_of)
        return QueryResult(index, rows, watch)

    def last_change(self, service: str) -> int:
        """Returns an index since which no instance with exactly this name has changed."""
        own = self._tables().index.get(service_index(service))
        local = self._watches.local_index(("service", go_lower(service)))
        return max(own or self._index_of(NODES, SERVICES, CHECKS), local)

    # --- checks

    def node_checks(self, node: str, *, readable: bool = True) -> QueryResult[list[HealthCheck]]:
        """The checks of a node and of its services; if they are not `readable`, only their index."""
        index, watch = self._index_and_watch((CHECKS,), ("node-checks", go_lower(node)))
        checks = self._tables().checks.get(go_lower(node), {}) if readable else {}
        return QueryResult(index, in_order(checks), watch)

    def nodes_with_check(self, check_id: str) -> list[str]:
        """The names of the nodes that have such a check of their own or of a service."""
        t = self._tables()
        wanted = go_lower(check_id)
        return [t.nodes[key].node for key, checks in t.checks.items() if wanted in checks]

    def service_checks(
        self, name: str, node_meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> QueryResult[list[HealthCheck]]:
        """The checks of all instances of a service; if they are not `readable`, only their index."""
        t = self._tables()
        index, watch = self._index_and_watch((CHECKS,), ("check-service", go_lower(name)))
        if node_meta:
            index, watch = self._index_and_watch(
                (NODES, CHECKS), ("check-service", go_lower(name)), NODES
            )
        keys = t.check_services.get(go_lower(name), ()) if readable else ()
        return QueryResult(index, checks_at(t, keys, node_meta), watch)

    def checks_in_state(
        self, state: str, node_meta: dict[str, str] | None = None, *, readable: bool = True
    ) -> QueryResult[list[HealthCheck]]:
        """All checks of one status, or of any; if they are not `readable`, only their index."""
        t = self._tables()
        tables = (NODES, CHECKS) if node_meta else (CHECKS,)
        index, watch = self._index_and_watch(tables, *tables)
        if not readable:
            return QueryResult(index, [], watch)
        if state not in (ANY_STATE, PASSING):
            return QueryResult(index, checks_at(t, t.check_states.get(state, ()), node_meta), watch)
        rows = [row for key in nodes_with(t, node_meta) for row in in_order(t.checks.get(key, {}))]
        if state == PASSING:
            rows = [row for row in rows if row.status == PASSING]
        return QueryResult(index, rows, watch)

    # --- dumps

    def node_dump(
        self, name: str | None = None, *, readable: bool = True
    ) -> Steps[QueryResult[list[NodeInfo]]]:
        """All nodes with everything on them, or one; if they are not `readable`, only their index."""
        t = self._tables()
        tables = (NODES, SERVICES, CHECKS)
        if name is None:
            keys = list(t.node_keys)
            index, watch = self._index_and_watch(tables, *tables)
        else:
            key = go_lower(name)
            keys = [key] if key in t.nodes else []
            watched = (("node", key), ("node-services", key), ("node-checks", key))
            index, watch = self._index_and_watch(tables, *watched)
        snapshot = t.node_snapshots.take()
        rows = yield from map_rows(
            keys if readable else [], lambda key: node_info(*snapshot[key][:3])
        )
        return QueryResult(index, rows, watch)
