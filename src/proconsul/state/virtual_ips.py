"""Allocates and releases virtual IPs as a side effect of other commands (`agent/consul/state/catalog.go`).

No log entry names an address. Every server counts for itself, so it must allocate and release at exactly the
same commands as Consul does (docs/design/compatibility.md). A restore allocates nothing.

Consul remembers only the last free address. It frees an address with the service's last instance, even if a
sidecar remains. Our leader allocates the missing addresses while transparent mode is in use.

Rows hold offsets, but the catalog holds addresses. If the state machine read `connect.virtual_ip_cidr_v4`,
servers with different files would differ. The leader therefore stores the range in a guarded record, and that
one command moves all addresses.
"""

from ipaddress import IPv4Network, ip_address

from msgspec.structs import replace

from proconsul.domain.catalog.types import NodeService, ServiceAddress, ServiceName, mesh_name
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.gateways import services_behind
from proconsul.state.errors import StateError
from proconsul.state.keys import require_key
from proconsul.state.tables import VIRTUAL_IPS, Tables
from proconsul.state.transaction import Transaction
from proconsul.util.address import is_ip
from proconsul.util.gocase import go_lower
from proconsul.util.refusal import Refusal

_KINDS = (
    c.SERVICE_DEFAULTS, c.SERVICE_RESOLVER, c.SERVICE_SPLITTER, c.SERVICE_ROUTER, c.SERVICE_INTENTIONS,
)  # fmt: skip
"""A service with such an entry has an address, even without instances."""


def find(t: Tables, service: str, peer: str = "") -> v.ServiceVirtualIP | None:
    """Returns the addresses of our service, or of a peer's. The case of letters does not matter."""
    return t.virtual_ips.get((go_lower(peer), go_lower(service)))


def allocate(tx: Transaction, service: str, peer: str = "") -> str:
    """Returns a service's address, which may be new. Raises `StateError` if none is left."""
    name = v.AddressOwner(ServiceName(service), peer)
    if (row := tx.t.virtual_ips.get(_key(name))) is None:
        require_key(service, "service virtual IP entry")
        row = v.ServiceVirtualIP(
            service=name,
            raw_ip=_take_free(tx).raw_ip,
            manual_ips=None,
            create_index=tx.index,
            modify_index=tx.index,
        )
        _put(tx, row)
    return row.address_in(tx.t.virtual_network)


def _take_free(tx: Transaction) -> v.FreeVirtualIP:
    free = tx.t.free_virtual_ips
    if (released := free.get(False)) is not None:
        tx.remove(free, False)
        return released
    count = v.offset_of(free.get(True, v.FreeVirtualIP()).raw_ip) + 1
    offset = count
    # Released offsets are forgotten, so a small range would run out. The counter then goes round again.
    if count > (usable := _usable(tx.t.virtual_network)):
        used = {v.offset_of(row.raw_ip) for row in tx.t.virtual_ips.values()}
        if len(used) >= usable:
            raise StateError(
                f"all virtual IPs in {tx.t.virtual_network} are in use:"
                " set a larger connect.virtual_ip_cidr_v4 on the servers"
            )
        while (offset := (count - 1) % usable + 1) in used:
            count += 1
    if count >= v.DEFAULT_NETWORK.num_addresses - 2:
        raise StateError("cannot allocate any more unique service virtual IPs")
    tx.put(free, True, v.FreeVirtualIP(v.raw_offset(count), is_counter=True))
    return v.FreeVirtualIP(v.raw_offset(offset))


def _usable(network: IPv4Network) -> int:
    """Returns the highest offset. The first and the last address of a range are left out."""
    return network.num_addresses - 2


def range_refusal(t: Tables, network: IPv4Network) -> Refusal | None:
    """Returns why the allocated addresses cannot move to the same offsets in this range, or None."""
    for _, row in sorted(t.virtual_ips.items()):
        if (offset := v.offset_of(row.raw_ip)) > _usable(network):
            return Refusal(f"{row.name} has the address number {offset}: choose a larger range")
        for address in row.manual_ips or ():
            if is_ip(address) and ip_address(address) in network:
                return Refusal(
                    f"it contains {address}, a manual address of {row.name}: remove that"
                )
    return None


def move_to_range(tx: Transaction) -> None:
    """Completes a change of `Tables.virtual_network`, except for the catalog. Raises `StateError`."""
    if refusal := range_refusal(tx.t, tx.t.virtual_network):
        raise StateError(refusal.reason)
    if False in tx.t.free_virtual_ips:  # it may be outside the range
        tx.remove(tx.t.free_virtual_ips, False)
    tx.raise_to(VIRTUAL_IPS, tx.index)
    for row in tx.t.virtual_ips.values():
        _changed(tx, row, tx.index)


def with_moved_tags(t: Tables, service: NodeService) -> NodeService:
    """Returns an instance whose virtual IPs are in the present range. It loses those that were released."""
    tagged = dict(service.tagged_addresses or {})
    for tag, to in list(tagged.items()):
        prefix, _, name = tag.partition(":")
        if prefix != v.TAG:
            continue
        if row := find(t, name or mesh_name(service), service.peer_name or ""):
            tagged[tag] = replace(to, address=row.address_in(t.virtual_network))
        else:
            del tagged[tag]
    return replace(service, tagged_addresses=tagged) if service.tagged_addresses else service


def release(
    tx: Transaction, service: str, former_gateway: str | None = None, peer: str = ""
) -> None:
    """Frees a service's address unless it has an instance, an entry or another terminating gateway.

    As in Consul, a sidecar without its service does not hold the address.
    """
    names = tx.t.service_names
    tx = tx.parent or tx
    t = tx.t
    key = go_lower(service)
    row = t.virtual_ips.get((go_lower(peer), key))
    if row is None or not t.rules.allocates_virtual_ips or key in names:
        return
    if is_held(t, key, former_gateway):
        return
    tx.remove(t.virtual_ips, _key(row.service))
    tx.put(t.free_virtual_ips, False, v.FreeVirtualIP(row.raw_ip))
    tx.put(t.former_owners, False, _key(row.service))
    _changed(tx, row, tx.index)


def is_held(t: Tables, key: str, former_gateway: str | None = None) -> bool:
    """Returns True if an entry or a terminating gateway keeps the address of a name in lower case.

    As in Consul, they also keep that of a peer's service with this name.
    """
    links = (t.gateway_services[at] for at in t.gateway_names.get(key, ()))
    return any((kind, key) in t.config_entries for kind in _KINDS) or (
        t.has_flag(v.ENABLED_FOR_GATEWAYS)
        and any(
            link.gateway_kind == c.TERMINATING_GATEWAY and link.gateway.name != former_gateway
            for link in links
        )
    )


def holds_address(entry: c.ConfigEntry) -> bool:
    """Returns True if writing the entry allocates an address for its name, and deleting it releases one."""
    is_pattern = entry.KIND == c.SERVICE_INTENTIONS and c.WILDCARD in entry.name
    return entry.KIND in _KINDS and not is_pattern


def with_tags(tx: Transaction, service: NodeService) -> NodeService:
    """Returns an instance with the virtual IPs of the services that it represents, and allocates these."""
    if tx.preserve:
        return service
    tags = None
    local = tx.parent or tx  # imported services share the counter
    if (name := mesh_name(service)) and local.t.rules.allocates_virtual_ips:
        tags = {v.TAG: ServiceAddress(allocate(local, name, service.peer_name or ""), service.port)}
    if service.kind == c.TERMINATING_GATEWAY and tx.t.has_flag(v.ENABLED_FOR_GATEWAYS):
        entry = tx.t.config_entries.get(entry_key(service.kind, service.service))
        if entry is not None:
            tags = (tags or {}) | gateway_tags(tx, entry)
    if tags is None:
        return service
    return replace(service, tagged_addresses=(service.tagged_addresses or {}) | tags)


def gateway_tags(tx: Transaction, entry: c.ConfigEntry) -> dict[str, ServiceAddress]:
    """Allocates and returns the tagged addresses of a terminating gateway. `*` counts as a name."""
    names = (link.service.name for link in services_behind(entry))
    return {v.GATEWAY_TAG + name: ServiceAddress(allocate(tx, name)) for name in names}


def assign_manual(tx: Transaction, request: v.ServiceVirtualIP) -> v.ManualVIPsResponse:
    """Replaces the manual addresses of a service. Other services that have one of them lose it."""
    rows = tx.t.virtual_ips
    wanted = set(request.manual_ips or ())
    if (own := rows.get(_key(request.service))) is None:
        return v.ManualVIPsResponse()
    taken = wanted - {""}
    losers = [
        row
        for row in rows.values()
        if row.manual_ips and row.name != request.name and not taken.isdisjoint(row.manual_ips)
    ]
    for row in losers:
        kept = [address for address in row.manual_ips or () if address not in wanted]
        _put(tx, replace(row, manual_ips=kept or None, modify_index=tx.index))
    _put(tx, replace(own, manual_ips=request.manual_ips, modify_index=tx.index))
    return v.ManualVIPsResponse(True, [row.service for row in losers] or None)


def restore(tx: Transaction, row: v.ServiceVirtualIP) -> None:
    """Inserts a row of a snapshot. Raises `WireError` if it is damaged."""
    service = v.AddressOwner(ServiceName(row.name or row.service.name or ""), row.service.peer)
    _put(tx, replace(row, service=service, raw_ip=v.raw_offset(v.offset_of(row.raw_ip))))


def restore_free(tx: Transaction, row: v.FreeVirtualIP) -> None:
    """Inserts the counter or the free address of a snapshot. Raises `WireError` if it is damaged."""
    row = replace(row, raw_ip=v.raw_offset(v.offset_of(row.raw_ip)))
    tx.put(tx.t.free_virtual_ips, row.is_counter, row)


def _key(name: v.AddressOwner) -> tuple[str, str]:
    return go_lower(name.peer), go_lower(name.service_name.name)


def _put(tx: Transaction, row: v.ServiceVirtualIP) -> None:
    tx.put(tx.t.virtual_ips, _key(row.service), row)
    _changed(tx, row, row.modify_index)


def _changed(tx: Transaction, row: v.ServiceVirtualIP, index: int) -> None:
    tx.raise_to(VIRTUAL_IPS, index)
    if row.service.peer:
        tx.raise_to(f"{VIRTUAL_IPS}.imported", index)
    tx.touch(VIRTUAL_IPS, (VIRTUAL_IPS, go_lower(row.name)))
