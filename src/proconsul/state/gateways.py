"""Keeps the table of services behind gateways (`gateway-services` in agent/consul/state/catalog.go).

It follows the config entries of ingress and terminating gateways and, for wildcards, the catalog. By
the rules of Consul 1.16, an ingress wildcard means the services in the mesh, and a terminating one those that
are not native. By those of 1.8, both mean all services, and `effective_links` corrects that for readers.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from proconsul.domain.base import deep_equal
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    CONSUL_SERVICE,
    NodeService,
    ServiceName,
    connect_target,
    mesh_name,
)
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.kinds import (
    INGRESS_GATEWAY,
    SERVICE_DEFAULTS,
    TERMINATING_GATEWAY,
    WILDCARD,
    ConfigEntry,
    ServiceConfigEntry,
)
from proconsul.domain.mesh.gateways import GatewayService, services_behind
from proconsul.state.tables import GATEWAY_SERVICES, PEERINGS, GatewayKey, InstanceKey, Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

KINDS = (INGRESS_GATEWAY, TERMINATING_GATEWAY)
"""The kinds of config entries from which this table is derived."""
_SERVICE = "service"
_DESTINATION = "destination"


def entry_written(
    tx: Transaction, existing: ConfigEntry | None, entry: ConfigEntry, index: int
) -> None:
    """Must be called before a config entry is written. The gateway's services get `index`."""
    t = tx.t
    if bool(_destination(entry)) != bool(_destination(existing)):
        _wake_links(tx, go_lower(entry.name), *KINDS)
    if _destination(entry):
        _destination_written(tx, entry.name, index)
    elif _destination(existing) and not t.rules.links_gateways_by_kind:
        _destination_vanished(tx, entry.name)
    if not changes_links(t, existing, entry):
        return
    _drop(tx, entry.name)
    rows = services_behind(entry)
    gateway = go_lower(entry.name)
    if t.rules.links_gateways_by_kind and entry.KIND == TERMINATING_GATEWAY:
        rows = [replace(row, service_kind=_service_kind(t, row.service.name)) for row in rows]
    has_wildcard = any(row.service.name == WILDCARD for row in rows)
    matches = _wildcard_matches(tx, entry.KIND) if has_wildcard else []
    for row in rows:
        if row.service.name == WILDCARD:
            for name, kind in matches:
                if (gateway, go_lower(name), row.port) not in t.gateway_services:
                    _put(tx, _from_wildcard(row, name, kind or row.service_kind), index)
        _put(tx, row, index)
    _changed(tx, index)


def changes_links(t: Tables, existing: ConfigEntry | None, entry: ConfigEntry) -> bool:
    """Returns True if the entry is that of a gateway, and its rows have to be derived anew."""
    links = attrgetter("listeners" if entry.KIND == INGRESS_GATEWAY else "services")
    return entry.KIND in KINDS and (
        existing is None
        or not deep_equal(links(existing), links(entry), is_exact=t.rules.tells_nil_from_empty)
    )


def _wildcard_matches(tx: Transaction, gateway_kind: str) -> list[tuple[str, str]]:
    """Returns the names that a wildcard stands for, each with its `service_kind` if Consul sets that."""
    t = tx.t
    names = sorted(_typical_names(tx))
    if t.rules.links_gateways_by_kind:
        names = [name for name in names if gateway_kind in _gateway_kinds_for(t, name)]
    external = (
        destinations(t)
        if t.rules.links_gateways_by_kind or gateway_kind == TERMINATING_GATEWAY
        else {}
    )
    return [*((name, "") for name in names), *((name, _DESTINATION) for name in external)]


def _gateway_kinds_for(t: Tables, name: str) -> set[str]:
    """Returns the kinds of gateways whose wildcards match the instances of a service."""
    kinds = {INGRESS_GATEWAY} if go_lower(name) in t.connect_names else set()
    instances = t.service_names.get(go_lower(name), ())
    if not all(t.services[node][key].connect.native for node, key in instances):
        kinds.add(TERMINATING_GATEWAY)
    return kinds


def effective_links(t: Tables, keys: Iterable[GatewayKey]) -> Iterator[GatewayService]:
    """Yields the rows in order, except those that a wildcard matches only by the rules of Consul 1.8.

    They stay in the table, because all replicas must derive the same rows and indexes.
    """
    named: dict[str, set[tuple[str, int]]] = {}
    for gateway, name, port in sorted(keys):
        row = t.gateway_services[gateway, name, port]
        if row.from_wildcard and row.gateway_kind not in _gateway_kinds_for(t, name):
            if gateway not in named:  # a wildcard also takes over the rows of named services
                entry = t.config_entries.get(entry_key(row.gateway_kind, gateway))
                links = services_behind(entry) if entry else ()
                named[gateway] = {(go_lower(link.service.name), link.port) for link in links}
            if (name, port) not in named[gateway] and not _is_destination(t, name):
                continue
        yield _spelled_locally(t, row) if row.from_wildcard and t.max_index(PEERINGS) else row


def _spelled_locally(t: Tables, row: GatewayService) -> GatewayService:
    """An imported sidecar rewrites the row of our service, perhaps with its name in other letters."""
    key = go_lower(row.service.name)
    name = row.service.name
    sidecars = (t.services[node][at] for node, at in t.connect_names.get(key, ()))
    spellings = chain(t.service_names.get(key, {}).values(), map(mesh_name, sidecars))
    first = next(spellings, name)
    return row if first == name or name in spellings else replace(row, service=ServiceName(first))


def wake_wildcards(tx: Transaction, instance: NodeService) -> None:
    """Wakes readers if `effective_links` depends on this instance. Call it while that is unlinked."""
    t = tx.t
    if WILDCARD not in t.gateway_names:
        return
    outside = "" if instance.connect.native else go_lower(instance.service)
    for name, kind in ((connect_target(instance), INGRESS_GATEWAY), (outside, TERMINATING_GATEWAY)):
        if name and kind not in _gateway_kinds_for(t, name):
            _wake_links(tx, name, kind)


def _wake_links(tx: Transaction, name: str, *kinds: str) -> None:
    rows = (tx.t.gateway_services[key] for key in tx.t.gateway_names.get(name, ()))
    if any(row.from_wildcard and row.gateway_kind in kinds for row in rows):
        tx.raise_local(GATEWAY_SERVICES, ("gateways-of", name))


def _service_kind(t: Tables, name: str) -> str | UnsetType:
    if go_lower(name) in t.service_names:
        return _SERVICE
    return _DESTINATION if _is_destination(t, name) else UNSET


def _is_destination(t: Tables, name: str) -> bool:
    return bool(_destination(t.config_entries.get(entry_key(SERVICE_DEFAULTS, name))))


def entry_deleted(tx: Transaction, kind: str, name: str) -> None:
    """Must be called before a config entry is deleted."""
    if kind == SERVICE_DEFAULTS and _is_destination(tx.t, name):
        _wake_links(tx, go_lower(name), *KINDS)
        _destination_vanished(tx, tx.t.config_entries[entry_key(kind, name)].name)
    if kind in KINDS:
        _drop(tx, name)
        _changed(tx, tx.index)


def service_written(tx: Transaction, service: NodeService) -> None:
    """Must be called before an instance is written. Gateways with a wildcard lead to its service as well."""
    is_local = tx.parent is None
    tx = tx.parent or tx  # Consul also links imported proxies
    t = tx.t
    name = service.service
    if not t.gateway_names:
        return
    is_typical = is_local and not service.kind and name != CONSUL_SERVICE
    if not t.rules.links_gateways_by_kind:
        # As in Consul, this replaces what the gateway's entry says about the service by name.
        for key in sorted(t.gateway_names.get(WILDCARD, ())) if is_typical else ():
            _put(tx, _from_wildcard(t.gateway_services[key], name, UNSET), tx.index)
        return
    if service.kind == CONNECT_PROXY or service.connect.native:
        _link_wildcards(tx, mesh_name(service), _SERVICE, tx.index, also=INGRESS_GATEWAY)
    elif is_typical:
        _link_wildcards(tx, name, _SERVICE, tx.index, also=TERMINATING_GATEWAY)
    if is_typical:
        _set_service_kind(tx, name, _SERVICE, tx.index)


def _link_wildcards(
    tx: Transaction, name: str, kind: str | UnsetType, index: int, also: str = ""
) -> None:
    """Links a service to the wildcards that match it, and to those of the kind of gateway `also`."""
    rows = tx.t.gateway_services
    wildcards = sorted(tx.t.gateway_names.get(WILDCARD, ()))
    matching = {also, *_gateway_kinds_for(tx.t, name)} if wildcards else ()
    for gateway, _, port in wildcards:
        # Unlike Consul, we keep the TLS settings that the entry has for the service by name.
        row = rows.get((gateway, go_lower(name), port)) or rows[gateway, WILDCARD, port]
        if row.gateway_kind in matching:
            _put(tx, _from_wildcard(row, name, kind), index)


def _set_service_kind(tx: Transaction, name: str, kind: str | UnsetType, index: int) -> None:
    """As in Consul, this changes the row of the service's first gateway only."""
    if key := min(tx.t.gateway_names.get(go_lower(name), ()), default=None):
        row = tx.t.gateway_services[key]
        _put(tx, replace(row, service=ServiceName(name), service_kind=kind), index)


def service_deleted(tx: Transaction, service: NodeService) -> None:
    """Must be called after an instance was deleted. Wildcards may no longer lead to its service."""
    t = tx.t
    name = service.service
    if t.rules.links_gateways_by_kind:
        is_in_mesh = service.kind == CONNECT_PROXY or service.connect.native
        if is_in_mesh and connect_target(service) not in t.connect_names:
            _prune(tx, mesh_name(service), is_destination=_is_destination(t, mesh_name(service)))
        _prune(tx, name, is_destination=_is_destination(t, name))
    elif go_lower(name) not in t.service_names:
        _unlink_wildcards(tx, name, (INGRESS_GATEWAY,) if _is_destination(t, name) else KINDS)


def _prune(tx: Transaction, name: str, *, is_destination: bool) -> None:
    """Unlinks a service from the wildcards that no longer match it."""
    t = tx.t
    for key in sorted(t.gateway_names.get(go_lower(name), ())):
        row = t.gateway_services[key]
        if not row.from_wildcard:
            _set_service_kind(tx, row.service.name, _service_kind(t, name), tx.index)
        elif row.gateway_kind not in _gateway_kinds_for(t, name) and not (
            is_destination and row.gateway_kind == TERMINATING_GATEWAY
        ):
            _remove(tx, key)
            _changed(tx, tx.index)


def _unlink_wildcards(tx: Transaction, name: str, kinds: tuple[str, ...]) -> None:
    for key in sorted(tx.t.gateway_names.get(go_lower(name), ())):
        row = tx.t.gateway_services[key]
        if row.from_wildcard and row.gateway_kind in kinds:
            _remove(tx, key)
            _changed(tx, tx.index)


def destinations(t: Tables) -> dict[str, DestinationConfig]:
    """Returns the services that `service-defaults` define by their addresses, and not the catalog."""
    entries = t.config_entries.values()
    return {entry.name: found for entry in entries if (found := _destination(entry))}


def destination_of(t: Tables, name: str) -> DestinationConfig | None:
    """Returns the addresses that `service-defaults` with exactly this name define."""
    entry = t.config_entries.get(entry_key(ServiceConfigEntry.KIND, name))
    return _destination(entry) if entry and entry.name == name else None


def _destination(entry: ConfigEntry | None) -> DestinationConfig | None:
    return (entry.destination or None) if isinstance(entry, ServiceConfigEntry) else None


def _destination_written(tx: Transaction, name: str, index: int) -> None:
    if tx.t.rules.links_gateways_by_kind:
        kind = _service_kind(tx.t, name) or _DESTINATION
        _link_wildcards(
            tx,
            name=name,
            kind=kind,
            index=index,
            also=TERMINATING_GATEWAY if kind == _DESTINATION else "",
        )
        _set_service_kind(tx, name, kind, index)
        return
    for gateway, _, port in sorted(tx.t.gateway_names.get(WILDCARD, ())):
        row = tx.t.gateway_services[gateway, WILDCARD, port]
        is_linked = (gateway, go_lower(name), port) in tx.t.gateway_services
        if row.gateway_kind == TERMINATING_GATEWAY and not is_linked:
            _put(tx, _from_wildcard(row, name, _DESTINATION), index)


def mark_destinations(tx: Transaction) -> None:
    """Completes the rows from before the rules of Consul 1.16, whose terminating gateways need the kind."""
    for name in sorted(destinations(tx.t)):
        _set_service_kind(tx, name, _service_kind(tx.t, name), tx.index)


def _destination_vanished(tx: Transaction, name: str) -> None:
    has_instances = go_lower(name) in tx.t.service_names
    if tx.t.rules.links_gateways_by_kind:
        kind = _SERVICE if has_instances else UNSET
        _link_wildcards(tx, name, kind, tx.index)
        _prune(tx, name, is_destination=False)
        _set_service_kind(tx, name, kind, tx.index)
    elif not has_instances:
        _unlink_wildcards(tx, name, KINDS)


def _typical_names(tx: Transaction) -> set[str]:
    """Returns the names of all services that are not proxies, as their first instance spells them."""
    services = tx.t.services
    names: set[str] = set()

    def is_typical(key: InstanceKey) -> bool:
        return not services[key[0]][key[1]].kind

    for instances in tx.t.service_names.values():
        spellings = set(instances.values())
        if len(spellings) > 1:
            if first := min(filter(is_typical, instances), default=None):
                names.add(instances[first])
        elif any(map(is_typical, instances)):  # usually decided by the first instance
            names |= spellings
    return names - {CONSUL_SERVICE}


def _from_wildcard(row: GatewayService, name: str, kind: str | UnsetType) -> GatewayService:
    return replace(row, service=ServiceName(name), from_wildcard=True, service_kind=kind)


def _put(tx: Transaction, row: GatewayService, index: int) -> None:
    """Inserts or replaces a row, unless it stays the same."""
    key = (go_lower(row.gateway.name), go_lower(row.service.name), row.port)
    existing = tx.t.gateway_services.get(key)
    if existing is not None and existing.is_same(row):
        return
    if existing is not None and existing.gateway_kind != row.gateway_kind:
        tx.raise_local(("gateways-of", key[1]))
    created = existing.create_index if existing is not None else index
    tx.put(tx.t.gateway_services, key, replace(row, create_index=created, modify_index=index))
    tx.put(tx.group(tx.t.gateway_names, key[1]), key, None)
    tx.touch(("gateways-of", key[1]))
    _changed(tx, index)


def restore(tx: Transaction, rows: Iterable[GatewayService]) -> None:
    """Replaces the table by the rows of a snapshot, which have their indexes."""
    for key in list(tx.t.gateway_services):
        _remove(tx, key)
    for row in rows:
        key = (go_lower(row.gateway.name), go_lower(row.service.name), row.port)
        tx.put(tx.t.gateway_services, key, row)
        tx.put(tx.group(tx.t.gateway_names, key[1]), key, None)


def _drop(tx: Transaction, gateway: str) -> None:
    name = go_lower(gateway)
    for key in [key for key in tx.t.gateway_services if key[0] == name]:
        _remove(tx, key)


def _remove(tx: Transaction, key: tuple[str, str, int]) -> None:
    tx.remove(tx.t.gateway_services, key)
    tx.ungroup(tx.t.gateway_names, key[1], key)
    tx.raise_local(("gateways-of", key[1]))


def _changed(tx: Transaction, index: int) -> None:
    tx.raise_to(GATEWAY_SERVICES, index)
    tx.touch(GATEWAY_SERVICES)
