"""The tables and the one writing transaction.

Rows are immutable. Node names, service and check IDs and service names are keyed by their lower
case, as Consul's memdb indexes are. Every mutation goes through `Transaction`, which can undo it
and remembers which questions it concerns.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, TypeVar

from proconsul.domain.catalog import CheckServiceNode, HealthCheck, Node, NodeService
from proconsul.domain.config_entries.kinds import ConfigEntry
from proconsul.domain.connect import CAConfiguration, CAConsulProviderState, CARoot
from proconsul.domain.coordinate import NodeCoordinate
from proconsul.domain.federation import FederationState
from proconsul.domain.gateways import GatewayService
from proconsul.domain.kv import DirEntry
from proconsul.domain.operator import AutopilotConfig
from proconsul.domain.session import Session
from proconsul.state.frozen import Views
from proconsul.state.sorted_keys import UNKNOWN, SortedKeys

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

NODES = "nodes"
SERVICES = "services"
CHECKS = "checks"
KVS = "kvs"
TOMBSTONES = "tombstones"
SESSIONS = "sessions"
COORDINATES = "coordinates"
FEDERATION_STATES = "federation-states"
CA_ROOTS = "connect-ca-roots"
CA_CONFIG = "connect-ca-config"
CA_PROVIDER = "connect-ca-builtin"
CA_PROVIDER_SERIAL = "connect-ca-builtin-serial"
AUTOPILOT = "autopilot-config"
CONFIG_ENTRIES = "config-entries"
INTENTION_ENTRIES = "service-intentions"
"""These entries have an index of their own, so that they and the discovery chains do not wake each other."""
GATEWAY_SERVICES = "gateway-services"
EXTINCTION = "service_last_extinction"

_RELEASE_ROWS = 4096

InstanceKey = tuple[str, str]
"""(node, service or check ID), both in lower case."""

GatewayKey = tuple[str, str, int]
"""(gateway, service, port), names in lower case."""


Instances = dict[str, CheckServiceNode]

NodeRows = tuple[Node, dict[str, NodeService], dict[str, HealthCheck], Instances]
"""A node with its services and checks, and what queries have made of these, by service."""


def successor(number: int) -> int:
    """One more, as in 64 bits without sign: 0 follows the last. Others' numbers may be any."""
    return (number + 1) & (1 << 64) - 1


def entry_key(kind: str, name: str) -> tuple[str, str]:
    """The key of a config entry: its name is the same one in any case of letters."""
    return kind, name.lower()


class Tables:
    """All rows of one state. Replaced as a whole on restore."""

    __slots__ = (
        "autopilot",
        "ca_config",
        "ca_provider_states",
        "ca_roots",
        "check_services",
        "check_sessions",
        "checks",
        "config_entries",
        "config_references",
        "connect_names",
        "coordinates",
        "federation_states",
        "gateway_names",
        "gateway_services",
        "index",
        "instances",
        "kv_keys",
        "kv_views",
        "kvs",
        "names",
        "node_ids",
        "node_keys",
        "node_sessions",
        "node_views",
        "nodes",
        "rows",
        "service_addresses",
        "service_kinds",
        "service_names",
        "service_tags",
        "services",
        "session_keys",
        "sessions",
        "tombstone_keys",
        "tombstone_views",
        "tombstones",
        "unknown",
    )  # fmt: skip

    def __init__(self) -> None:
        self.index: dict[str, int] = {}
        self.nodes: dict[str, Node] = {}
        self.node_ids: dict[str, str] = {}
        self.services: dict[str, dict[str, NodeService]] = {}
        self.service_names: dict[str, dict[InstanceKey, str]] = {}
        """By the service's name in lower case: its instances, each with the name as it is written."""
        self.service_tags: dict[tuple[str, str], dict[InstanceKey, str]] = {}
        """As `service_names`, by name and tag, both in lower case."""
        self.service_addresses: dict[str, dict[InstanceKey, None]] = {}
        """By each address that an instance has of its own."""
        self.service_kinds: dict[str, dict[InstanceKey, None]] = {}
        self.connect_names: dict[str, dict[InstanceKey, str]] = {}
        """As `service_names`: what answers for a service in the mesh."""
        self.checks: dict[str, dict[str, HealthCheck]] = {}
        self.check_services: dict[str, dict[InstanceKey, None]] = {}
        self.node_keys = SortedKeys()
        self.instances: dict[str, Instances] = {}
        """By node: services with node and checks, kept from the first query until any of it changes."""
        # The views refer to these tables and not to `self`: the cycle would keep a replaced state alive.
        of_nodes = (self.nodes, self.services, self.checks, self.instances)
        self.node_views: Views[NodeRows] = Views(
            partial(_copied_node, *of_nodes), self.node_keys, partial(_rows_of_node, *of_nodes)
        )
        self.coordinates: dict[str, dict[str, NodeCoordinate]] = {}
        """By node, in lower case, and segment."""
        self.kvs: dict[str, DirEntry] = {}
        self.kv_keys = SortedKeys(index_of=partial(_modify_index, self.kvs))
        self.kv_views: Views[DirEntry] = Views(self.kvs.get, self.kv_keys)
        self.tombstones: dict[str, int] = {}
        self.tombstone_keys = SortedKeys(index_of=partial(_number, self.tombstones))
        self.tombstone_views: Views[int] = Views(self.tombstones.get, self.tombstone_keys)
        self.sessions: dict[str, Session] = {}
        self.session_keys: dict[str, dict[str, None]] = {}
        self.node_sessions: dict[str, dict[str, Session]] = {}
        """By node, in lower case, and ID."""
        self.check_sessions: dict[InstanceKey, dict[str, None]] = {}
        """By node and check: the IDs of the sessions that end when it fails."""
        self.federation_states: dict[str, FederationState] = {}
        self.ca_roots: dict[str, CARoot] = {}
        self.ca_config: dict[str, CAConfiguration] = {}
        self.ca_provider_states: dict[str, CAConsulProviderState] = {}
        self.autopilot: dict[str, AutopilotConfig] = {}
        self.config_entries: dict[tuple[str, str], ConfigEntry] = {}
        """By `entry_key`."""
        self.config_references: dict[str, dict[tuple[str, str], None]] = {}
        """By the name of a service: the config entries that lead to it."""
        self.gateway_services: dict[GatewayKey, GatewayService] = {}
        self.gateway_names: dict[str, dict[GatewayKey, None]] = {}
        self.rows: dict[int, dict[str, Any]] = {}
        """By the type of their records in snapshots, and by key: the rows of `state.table`."""
        self.names: dict[int, dict[str, str]] = {}
        """Keys of these rows by another field that is unique."""
        self.unknown: dict[tuple[int, Any], dict[bytes, Any]] = {}
        """By type and key: fields of rows that our structs lack (`domain.unknown_fields`)."""

    def node_changes(self, key: str) -> None:
        """To be called before a node, or a service or check on it, is inserted, replaced or removed."""
        self.node_views.keep(key)
        self.instances.pop(key, None)

    def max_index(self, *names: str) -> int:
        """The highest index of the named tables; 0 if none was ever written."""
        return max((self.index.get(name, 0) for name in names), default=0)

    def release(self) -> Iterator[None]:
        """Give the rows of a state that was replaced back to the allocator, a slice per step.

        At once it would take 100 ms for a million rows. What a snapshot still reads is left alone.
        """
        if self.kv_views or self.tombstone_views or self.node_views:
            return
        names = [name for name in Tables.__slots__ if isinstance(getattr(self, name), dict)]
        for table in (*self.rows.values(), *(getattr(self, name) for name in names)):
            while table:
                for _ in range(min(len(table), _RELEASE_ROWS)):
                    table.popitem()
                yield
        for keys in (self.kv_keys, self.tombstone_keys):
            while keys.shrink():
                yield


def _modify_index(kvs: dict[str, DirEntry], key: str) -> int:
    row = kvs.get(key)
    return 0 if row is None else row.modify_index


def _number(numbers: dict[str, int], key: str) -> int:
    return numbers.get(key, 0)


def _rows_of_node(
    nodes: dict[str, Node],
    services: dict[str, dict[str, NodeService]],
    checks: dict[str, dict[str, HealthCheck]],
    instances: dict[str, Instances],
    key: str,
) -> NodeRows | None:
    """The tables' own groups of rows, which may change."""
    node = nodes.get(key)
    if node is None:
        return None
    made = instances.get(key)
    if made is None:
        made = instances[key] = {}
    return node, services.get(key) or {}, checks.get(key) or {}, made


def _copied_node(
    nodes: dict[str, Node],
    services: dict[str, dict[str, NodeService]],
    checks: dict[str, dict[str, HealthCheck]],
    instances: dict[str, Instances],
    key: str,
) -> NodeRows | None:
    node = nodes.get(key)
    if node is None:
        return None
    return node, dict(services.get(key, ())), dict(checks.get(key, ())), instances.get(key) or {}


class Transaction:
    """One command's changes to the tables. Either all of them stay or none."""

    __slots__ = (
        "_undo", "checks_by_service", "dropped", "index", "lock_delays", "preserve", "service_ids", "t",
        "touched", "trees",
    )  # fmt: skip

    def __init__(self, tables: Tables, index: int, *, preserve: bool = False) -> None:
        self.t = tables
        self.index = index
        """The Raft index of the command, which becomes the rows' modify index."""
        self.preserve = preserve
        """Whether rows keep the indexes they bring along (a restore)."""
        self.touched: set[Hashable] = set()
        self.lock_delays: list[tuple[list[str], int]] = []
        """Keys that lost their locks with a session, and for how many ns nobody may lock them."""
        self.dropped: list[dict[str, Any]] = []
        """Many rows that were deleted together: to free them takes longer than to delete them."""
        self.trees: list[list[str]] = []
        """Many keys of the key-value store that changed together, in order: not in `touched` one by one."""
        self.service_ids: Sequence[str] = ()
        """The services that the operations of this command name, in lower case."""
        self.checks_by_service: dict[str, dict[str, list[str]]] = {}
        """By node and service ID: the IDs of their checks, as far as they have been searched."""
        self._undo: list[tuple[Callable[..., Any], tuple[Any, ...]]] = []

    def put(self, table: dict[K, V], key: K, row: V) -> None:
        """Insert or replace."""
        if key in table:
            self._undo.append((table.__setitem__, (key, table[key])))
        else:
            self._undo.append((table.pop, (key,)))
        table[key] = row

    def remove(self, table: dict[K, V], key: K) -> None:
        """Delete a row that is there."""
        self._undo.append((table.__setitem__, (key, table.pop(key))))

    def remove_tree(self, table: dict[str, V], keys: SortedKeys, prefix: str) -> dict[str, V]:
        """Delete all rows whose keys start with `prefix`, and return them in order."""
        names = keys.with_prefix(prefix)
        if not names:
            return {}
        keys.discard_prefix(prefix)
        return self._remove_rows(table, keys, names)

    def remove_all(self, table: dict[str, V], keys: SortedKeys, names: list[str]) -> dict[str, V]:
        """Delete many rows, all of which are there, and return them in order."""
        keys.discard_all(names)
        return self._remove_rows(table, keys, names)

    def _remove_rows(self, table: dict[str, V], keys: SortedKeys, names: list[str]) -> dict[str, V]:
        # Without a loop: there may be 50,000 of them, and nothing else is done meanwhile.
        rows = dict(zip(names, map(table.pop, names), strict=True))
        self._undo += [(keys.extend, (names,)), (table.update, (rows,))]
        self.dropped.append(rows)
        self.trees.append(names)
        return rows

    def group(self, table: dict[K, dict[Any, V]], key: K) -> dict[Any, V]:
        """The inner table `key`, created if missing."""
        inner = table.get(key)
        if inner is None:
            inner = {}
            self.put(table, key, inner)
        return inner

    def ungroup(self, table: dict[K, dict[Any, V]], key: K, member: Any) -> None:
        """Remove `member` from the inner table `key`, and that table if it is then empty."""
        inner = table.get(key)
        if inner is None or member not in inner:
            return
        self.remove(inner, member)
        if not inner:
            self.remove(table, key)

    def ungroup_all(self, table: dict[K, dict[Any, V]], members: dict[K, list[Any]]) -> None:
        """`ungroup` many at once. All have to be there, each only once."""
        for key, gone in members.items():
            inner = table[key]
            if len(gone) == len(inner):
                self.remove(table, key)
            else:
                rows = {member: inner.pop(member) for member in gone}
                self._undo.append((inner.update, (rows,)))

    def add_sorted(self, keys: SortedKeys, key: str) -> None:
        keys.add(key)
        self._undo.append((keys.discard, (key,)))

    def written_sorted(self, keys: SortedKeys, key: str, index: int) -> None:
        """The row of `key` has been put, with this index."""
        keys.written(key, index)
        self._undo.append((keys.unwritten, (key,)))

    def put_all(self, table: dict[str, V], keys: SortedKeys, rows: dict[str, V]) -> None:
        """Insert or replace many rows, in ascending order of their keys, with the command's index."""
        before = {key: table[key] for key in rows if key in table}
        new = [key for key in rows if key not in before]
        table.update(rows)
        keys.extend(new)
        keys.all_written(list(rows), self.index)
        self._undo.append((_take_back, (table, keys, new, before)))

    def discard_sorted(self, keys: SortedKeys, key: str) -> None:
        keys.discard(key)
        self._undo.append((keys.add, (key,)))

    def bump(self, name: str, index: int | None = None) -> None:
        """Set a table's index to the command's (or to `index`)."""
        self.put(self.t.index, name, self.index if index is None else index)

    def raise_to(self, name: str, index: int) -> None:
        """Set a table's index unless it is higher already."""
        if index > self.t.index.get(name, -1):
            self.put(self.t.index, name, index)

    def touch(self, *keys: Hashable) -> None:
        """Name questions whose answers this changes."""
        self.touched.update(keys)

    def touch_silently(self) -> None:
        """Ends all answers that are kept, for a change that wakes nobody and moves no index."""
        self.trees.append([])

    def rollback(self) -> None:
        """Undo everything, newest first."""
        for function, arguments in reversed(self._undo):
            function(*arguments)
        self._undo.clear()
        self.touched.clear()

    def forget(self) -> None:
        """Keep everything so far for good; only while nobody can ask for a rollback."""
        self._undo.clear()
        self.touched.clear()


def _take_back(table: dict[str, V], keys: SortedKeys, new: list[str], before: dict[str, V]) -> None:
    """Undo `Transaction.put_all`."""
    keys.discard_all(new)
    for key in new:
        del table[key]
    table.update(before)
    keys.all_written(list(before), UNKNOWN)
