"""Allocates virtual IPs, and tells transparent proxies which services they may call.

The leader stores addresses only while the datacenter uses transparent mode, because Consul 1.8 cannot restore
a snapshot that has them. The table is one record, so each change is atomic.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address

from msgspec.structs import replace

from proconsul.domain import intention as ixn
from proconsul.domain import virtual_ips as v
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.bounds import long_name
from proconsul.domain.catalog import (
    CONNECT_PROXY,
    TERMINATING_GATEWAY,
    TRANSPARENT,
    IndexedServiceList,
    ServiceName,
)
from proconsul.domain.config_entries import kinds as c
from proconsul.domain.config_entries.resolve import central_upstreams, resolve
from proconsul.domain.mesh_requests import IntentionMatchEntry, ServiceConfigRequest
from proconsul.domain.mesh_rules import allowed_destinations
from proconsul.domain.options import QueryOptions, ServiceSpecificRequest
from proconsul.envoy.names import is_valid_sni
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.filtering import require
from proconsul.server.config_entries.admission import OF_SERVICES, require_for_entries
from proconsul.server.context import ServerContext
from proconsul.server.query_cache import ScanResult
from proconsul.server.reads import RequestError, Scanner, meta, refuse
from proconsul.server.subsystem import Subsystem
from proconsul.state.gateways import destinations
from proconsul.state.tables import Tables
from proconsul.state.watch import QueryResult
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps

BATCH_S = 0.25
"""The services that appear within this time get their addresses in one write."""
RETENTION_S = 3600.0
"""How long an unused address stays assigned. Programs may have cached it, and calls to it may fail over."""
MANUAL_MAX = 8


class VirtualIPs:
    """The virtual IPs of this datacenter."""

    def __init__(self, context: ServerContext) -> None:
        self._context, self._store, self._scanner = context, context.store, Scanner(context)
        self._decoded: tuple[str, v.VirtualIPTable] = ("", {})

    def _table(self) -> v.VirtualIPTable:
        value = self._store.metadata.row(v.VIRTUAL_IPS.key()).value
        if value != self._decoded[0]:
            self._decoded = (value, v.VIRTUAL_IPS.decode(value) if value else {})
        return self._decoded[1]

    async def run(self) -> None:
        """Assigns and releases addresses until it is cancelled."""
        store, clock = self._store, asyncio.get_running_loop().time
        expiries: dict[str, float] = {}
        while True:
            reads = (store.catalog.version(), store.metadata.version(), self._mesh())
            watches = [read.watch for read in reads]
            table, services = self._table(), set[str]()
            if _uses_transparent_mode(store.tables) or any(row.manual for row in table.values()):
                _, intentions, watch = await run_steps(store.intentions.all())
                services = _services(store.tables, intentions)
                watches.append(watch)
            unused = table.keys() - map(go_lower, services)
            expiries = {key: expiries.get(key, clock() + RETENTION_S) for key in unused}
            expired = {key for key, expiry in expiries.items() if expiry <= clock()}
            change = partial(_reconcile, services, expired)
            if (change(table) or {}) != table:
                await self._context.update_record(v.VIRTUAL_IPS, change)
            await next_change(watches, min(expiries.values()) - clock() if expiries else None)
            await asyncio.sleep(BATCH_S)

    def _mesh(self) -> QueryResult[c.MeshConfigEntry | None]:
        """The index and the watch are those of all config entries except intentions."""
        return self._store.config_entries.of_type(c.MeshConfigEntry, c.MESH)

    async def lookup(self, request: ServiceSpecificRequest, call: Call) -> str:
        """Returns the virtual IP of a service, or "" if it has none or is hidden from the token."""
        name, table = request.service_name, self._table()
        if row := table.get(go_lower(name)):
            return row.address if call.authorizer.service_read(row.service) else ""
        # Without a table, no proxy routes by these addresses yet, so they need no reservation.
        is_in_mesh = go_lower(name) in self._store.tables.connect_names
        is_shown = is_in_mesh and not table and call.authorizer.service_read(name)
        return v.free_address(name, ()) if is_shown else ""

    async def upstreams(
        self, request: v.ImplicitUpstreamsRequest, call: Call
    ) -> v.IndexedImplicitUpstreams:
        """Returns the readable services that a service may call, at least with some requests."""
        store, source, authorizer = self._store, request.service_name, call.authorizer
        refuse(long_name(ServiceName=source, GatewayMode=request.gateway_mode))
        require(authorizer.intention_read(source))

        def query() -> Steps[ScanResult]:
            index, intentions, watch = yield from store.intentions.all()
            require_for_entries(store, source, authorizer.service_read)
            entries, records = self._mesh(), store.metadata.version()
            mesh = entries.value or c.MeshConfigEntry()
            defaults = resolve(ServiceConfigRequest(name=source), store.config_entries.find)
            fields = {
                "upstreams": tuple(self._allowed(request, intentions, authorizer)),
                "mesh_destinations_only": mesh.transparent_proxy.mesh_destinations_only,
                "mutual_tls_mode": defaults["mutual_tls_mode"] or "",
            }
            watch = watch.merged(entries.watch).merged(records.watch)
            return QueryResult(max(index, entries.index, records.index), fields, watch)

        return await self._scanner.scan("Of", request, call, query, v.IndexedImplicitUpstreams)

    async def upstream_names(
        self, request: ServiceSpecificRequest, call: Call, *, external: bool = False
    ) -> IndexedServiceList:
        """Returns the same for Consul's proxies: the services in the mesh, or those with a `Destination`."""
        options = {name: getattr(request, name) for name in QueryOptions.__struct_fields__}
        found = await self.upstreams(
            v.ImplicitUpstreamsRequest(service_name=request.service_name, **options), call
        )
        names = (
            row.settings.destination_name
            for row in found.upstreams
            if bool(row.destination) == external
        )
        services = [ServiceName(name) for name in names if name != request.service_name]
        return IndexedServiceList(services=services, **meta(self._context, found.index))

    def _allowed(
        self, request: v.ImplicitUpstreamsRequest, intentions: ixn.Ranked, authorizer: Authorizer
    ) -> Iterator[v.ImplicitUpstream]:
        source, find = request.service_name, self._store.config_entries.find
        table, external = self._table(), destinations(self._store.tables)
        allowed = allowed_destinations(
            intentions.matching(ixn.MATCH_SOURCE, IntentionMatchEntry(c.DEFAULT_NAMESPACE, source)),
            [*external, *(row.service for row in table.values())],
            default_allows=self._context.config.acl.allows_calls_by_default,
        )
        readable = filter(authorizer.service_read, allowed)
        for settings in central_upstreams(source, request.gateway_mode, readable, find):
            if destination := external.get(settings.destination_name):
                yield v.ImplicitUpstream(settings, destination=destination)
            elif row := table.get(go_lower(settings.destination_name)):
                yield v.ImplicitUpstream(settings, (row.address, *row.manual))

    async def assign(self, request: v.ManualVIPsRequest, call: Call) -> v.ManualVIPsResponse:
        """Replaces the manual addresses of a service. Other services that have one of them lose it."""
        require(call.authorizer.mesh_write())
        wanted, key = set(request.manual_vips or ()), go_lower(request.service)
        _check_manual(wanted)
        intentions = (await run_steps(self._store.intentions.all())).value
        services, losers = _services(self._store.tables, intentions), list[str]()
        if key not in map(go_lower, services):
            return v.ManualVIPsResponse()

        def change(stored: v.VirtualIPTable | None) -> v.VirtualIPTable:
            table = v.allocate(stored or {}, services)
            losers.clear()
            for other, row in table.items():
                kept = wanted if other == key else set(row.manual) - wanted
                table[other] = replace(row, manual=tuple(sorted(kept)))
                if other != key and table[other] != row:
                    losers.append(row.service)
            return table

        if wanted or self._table():
            await self._context.update_record(v.VIRTUAL_IPS, change)
        return v.ManualVIPsResponse(True, tuple(losers))


def _check_manual(addresses: set[str]) -> None:
    if len(addresses) > MANUAL_MAX:
        raise RequestError(
            f"cannot associate more than {MANUAL_MAX} manual virtual IPs with the same service"
        )
    for address in sorted(addresses):
        try:
            parsed = IPv4Address(address)
        except ValueError:
            raise RequestError(f"{go_quote(address[:64])} is not a valid IPv4 address") from None
        for network in v.RESERVED_NETWORKS:
            if parsed in network:
                raise RequestError(f"{address} is reserved: choose an address outside {network}")


def _reconcile(
    services: set[str], expired: set[str], table: v.VirtualIPTable | None
) -> v.VirtualIPTable | None:
    kept = {key: row for key, row in (table or {}).items() if key not in expired}
    return v.allocate(kept, services) or None


def _uses_transparent_mode(t: Tables) -> bool:
    proxies = (t.services[node][key].proxy for node, key in t.service_kinds.get(CONNECT_PROXY, ()))
    return any(proxy.mode == TRANSPARENT for proxy in proxies) or any(
        isinstance(entry, c.ProxyConfigEntry | c.ServiceConfigEntry) and entry.mode == TRANSPARENT
        for entry in t.config_entries.values()
    )


def _services(t: Tables, intentions: ixn.Ranked) -> set[str]:
    """Returns the names that get an address. Entries and intentions also name services that run elsewhere."""

    def names() -> Iterator[str]:
        for instances in t.connect_names.values():
            node, key = min(instances)
            row = t.services[node][key]
            yield row.proxy.destination_service_name if row.kind == CONNECT_PROXY else row.service
        links = t.gateway_services.values()
        yield from (link.service.name for link in links if link.gateway_kind == TERMINATING_GATEWAY)
        yield from (entry.name for entry in t.config_entries.values() if entry.KIND in OF_SERVICES)
        yield from (intention.destination_name for intention in intentions.all)

    return set(filter(is_valid_sni, set(names()) - destinations(t).keys()))


def virtual_ips(context: ServerContext) -> Subsystem:
    """The methods for transparent proxies, and the routine that assigns addresses."""
    addresses = VirtualIPs(context)
    return Subsystem(
        [
            Endpoint(methods.CATALOG_VIRTUAL_IP, Cost.POINT, addresses.lookup),
            Endpoint(methods.INTERNAL_IMPLICIT_UPSTREAMS, Cost.ROWS, addresses.upstreams),
            Endpoint(methods.INTERNAL_INTENTION_UPSTREAMS, Cost.ROWS, addresses.upstream_names),
            Endpoint(
                methods.INTERNAL_INTENTION_DESTINATIONS,
                Cost.ROWS,
                partial(addresses.upstream_names, external=True),
            ),
            Endpoint(methods.INTERNAL_ASSIGN_VIRTUAL_IPS, Cost.WRITE, addresses.assign),
        ],
        leader_routines={"virtual-ips": addresses.run},
    )
