"""Keeps the table of services behind gateways (`gateway-services` in agent/consul/state/catalog.go).

It follows the config entries of ingress and terminating gateways and, for wildcards, the catalog.
"""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain.catalog import CONSUL_SERVICE, NodeService, ServiceName
from proconsul.domain.config_entries.destination import DestinationConfig
from proconsul.domain.config_entries.kinds import (
    INGRESS_GATEWAY,
    SERVICE_DEFAULTS,
    TERMINATING_GATEWAY,
    WILDCARD,
    ConfigEntry,
    ServiceConfigEntry,
)
from proconsul.domain.gateways import GatewayService, services_behind
from proconsul.state.tables import GATEWAY_SERVICES, InstanceKey, Tables, entry_key
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

_KINDS = (INGRESS_GATEWAY, TERMINATING_GATEWAY)
"""The kinds of config entries from which this table is derived."""


def entry_written(
    tx: Transaction, existing: ConfigEntry | None, entry: ConfigEntry, index: int
) -> None:
    """Must be called before a config entry is written. The gateway's services get `index`."""
    if _destination(entry):
        _destination_written(tx, entry.name, index)
    elif _destination(existing):
        _destination_vanished(tx, entry.name)
    if entry.KIND not in _KINDS:
        return
    if existing is not None and _links(existing) == _links(entry):
        return
    _drop(tx, entry.name)
    rows, gateway = list(services_behind(entry)), go_lower(entry.name)
    has_wildcard = any(row.service.name == WILDCARD for row in rows)
    external = destinations(tx.t) if entry.KIND == TERMINATING_GATEWAY else {}
    names = sorted({*_typical_names(tx), *external}) if has_wildcard else []
    for row in rows:
        if row.service.name == WILDCARD:
            for name in names:
                if (gateway, go_lower(name), row.port) not in tx.t.gateway_services:
                    _put(tx, _from_wildcard(row, name), index)
        _put(tx, row, index)
    _changed(tx, index)


def _links(entry: ConfigEntry) -> object:
    """Returns the part of a gateway's entry that Consul compares to find out if the table must change."""
    return getattr(entry, "listeners" if entry.KIND == INGRESS_GATEWAY else "services")


def entry_deleted(tx: Transaction, kind: str, name: str) -> None:
    """Must be called before a config entry is deleted."""
    if _destination(tx.t.config_entries.get(entry_key(kind, name))):
        _destination_vanished(tx, name)
    if kind in _KINDS:
        _drop(tx, name)
        _changed(tx, tx.index)


def service_written(tx: Transaction, service: NodeService) -> None:
    """Must be called before an instance is written. Gateways with a wildcard lead to its service as well.

    As in Consul, this replaces what the gateway's entry says about the service by name.
    """
    wildcards = tx.t.gateway_names.get(WILDCARD)
    if not wildcards or service.kind or service.service == CONSUL_SERVICE:
        return
    for key in sorted(wildcards):
        row = _from_wildcard(tx.t.gateway_services[key], service.service)
        if _put(tx, row, tx.index):
            _changed(tx, tx.index)


def service_vanished(tx: Transaction, name: str) -> None:
    """Must be called when a service has lost its last instance. Wildcards no longer lead there."""
    remains = _destination(tx.t.config_entries.get(entry_key(SERVICE_DEFAULTS, name)))
    _unlink_wildcards(tx, name, (INGRESS_GATEWAY,) if remains else _KINDS)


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


def _destination(entry: ConfigEntry | None) -> DestinationConfig | None:
    return (entry.destination or None) if isinstance(entry, ServiceConfigEntry) else None


def _destination_written(tx: Transaction, name: str, index: int) -> None:
    for gateway, _, port in sorted(tx.t.gateway_names.get(WILDCARD, ())):
        row = tx.t.gateway_services[gateway, WILDCARD, port]
        is_linked = (gateway, go_lower(name), port) in tx.t.gateway_services
        if row.gateway_kind == TERMINATING_GATEWAY and not is_linked:
            _put(tx, _from_wildcard(row, name), index)
            _changed(tx, index)


def _destination_vanished(tx: Transaction, name: str) -> None:
    if go_lower(name) not in tx.t.service_names:
        _unlink_wildcards(tx, name, _KINDS)


def _typical_names(tx: Transaction) -> set[str]:
    """Returns the names of all services that are not proxies, as their first instance spells them."""
    services, names = tx.t.services, set[str]()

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


def _from_wildcard(row: GatewayService, name: str) -> GatewayService:
    return replace(row, service=ServiceName(name), from_wildcard=True)


def _put(tx: Transaction, row: GatewayService, index: int) -> bool:
    """Inserts or replaces a row. Returns False if nothing changes."""
    key = (go_lower(row.gateway.name), go_lower(row.service.name), row.port)
    existing = tx.t.gateway_services.get(key)
    if existing is not None and existing.is_same(row):
        return False
    if existing is not None and existing.gateway_kind != row.gateway_kind:
        tx.raise_local(("gateways-of", key[1]))
    created = existing.create_index if existing is not None else index
    tx.put(tx.t.gateway_services, key, replace(row, create_index=created, modify_index=index))
    tx.put(tx.group(tx.t.gateway_names, key[1]), key, None)
    return True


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
