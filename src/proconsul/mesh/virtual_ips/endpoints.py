"""Looks up virtual IPs, and tells transparent proxies which services they may call."""

from collections.abc import Iterator
from copy import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network

from msgspec import UNSET

from proconsul.acl.filtering import AclFilter
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.catalog.bounds import long_name
from proconsul.domain.catalog.types import IndexedServiceList, ServiceName, mesh_name
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.mesh.call.access import Caller, Policy, allowed_destinations
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.resolve import Find, central_upstreams, resolve
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.requests import IntentionMatchEntry, ServiceConfigRequest
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.mesh.config_entries.admission import require_for_entries
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.virtual_ips import allocation
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, refuse, with_meta
from proconsul.server.subsystem import Subsystem
from proconsul.state.gateways import destination_of, destinations
from proconsul.state.tables import Tables
from proconsul.state.virtual_ips import find
from proconsul.state.virtual_ips import find as addresses_of
from proconsul.state.watch import QueryResult
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps

MANUAL_MAX = 8


class VirtualIPs:
    """The virtual IPs of this datacenter."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._store = context.store
        self._scanner = Scanner(context)

    async def lookup(self, request: ServiceSpecificRequest, call: Call) -> str:
        """Returns the virtual IP of a service, or "" if it has none or is hidden from the token."""
        name = request.service_name
        t = self._store.tables
        network = t.virtual_network
        if request.peer_name:
            row = addresses_of(t, name, request.peer_name)
            is_visible = call.authorizer.for_imported().service_read(name)
            return row.address_in(network) if row and is_visible else ""
        if row := addresses_of(t, name):
            return (
                row.address_in(network) if call.authorizer.service_read(_spelling(t, row)) else ""
            )
        # Until allocation is on, no proxy routes by these addresses, so the unused first serves for all.
        is_in_mesh = go_lower(name) in t.connect_names and not t.rules.allocates_virtual_ips
        return str(network[0]) if is_in_mesh and call.authorizer.service_read(name) else ""

    async def upstreams(
        self, request: v.ImplicitUpstreamsRequest, call: Call
    ) -> v.IndexedImplicitUpstreams:
        """Returns the readable services that a service may call, at least with some requests."""
        store = self._store
        source = request.service_name
        authorizer = call.authorizer
        refuse(long_name(ServiceName=source, GatewayMode=request.gateway_mode))
        authorizer.require("intention:read", source)

        def query(_acl: AclFilter) -> Steps[QueryResult[v.IndexedImplicitUpstreams]]:
            index, names, watch = yield from self._allowed(source)
            require_for_entries(store, source, authorizer.service_read)
            names = list(filter(authorizer.service_read, names))
            found = store.config_entries.read(partial(self._describe, request, names))
            addresses = store.virtual_ips_version(names)
            bundles = store.peerings.bundles()
            peers = tuple(row.peer_name for row in bundles.value if authorizer.service_write_any())
            return QueryResult(
                max(index, found.index, addresses.index, bundles.index),
                replace(found.value, peers=peers or UNSET),
                watch.merged(
                    found.watch,
                    addresses.watch,
                    bundles.watch,
                    store.metadata.watch(v.VIRTUAL_RANGE),
                ),
            )

        return await self._scanner.scan("Of", request, call, query, until_changed=True)

    async def upstream_names(
        self, request: ServiceSpecificRequest, call: Call, *, external: bool = False
    ) -> IndexedServiceList:
        """Returns the same for Consul's proxies: the services in the mesh, or those with a `Destination`."""
        found = await self.upstreams(
            v.ImplicitUpstreamsRequest(service_name=request.service_name, **request.options()), call
        )
        names = (
            row.settings.destination_name
            for row in found.upstreams
            if bool(row.destination) == external
        )
        services = [ServiceName(name) for name in names if name != request.service_name]
        return with_meta(self._context, IndexedServiceList(services=services), found.index)

    def _allowed(self, source: str) -> Steps[QueryResult[list[str]]]:
        """Returns the names that a source may call. Only a wildcard makes them depend on all services."""
        store = self._store
        entry = IntentionMatchEntry(c.DEFAULT_NAMESPACE, source)
        index, intentions, watch = yield from store.intentions.matching(
            ixn.MATCH_SOURCE, entry, only_verdicts=True
        )
        # A call may fail over or be redirected, so it is enough that some datacenter allows it.
        intentions = [row for row in intentions if not (row.is_scoped and row.denies_everything)]
        if any(row.source_datacenter for row in intentions):
            roles = store.metadata.get(ROLES)
            index = max(index, roles.index)
            watch = watch.merged(roles.watch)
        people_index, people, of_people = store.metadata.personal_identities()
        index = max(index, people_index)
        watch = watch.merged(of_people)

        def all_services() -> Iterator[str]:
            nonlocal watch
            t = store.tables
            entries = store.config_entries.get(c.MESH, c.MESH)
            watch = watch.merged(entries.watch, store.virtual_ips_version().watch)
            names = (_spelling(t, row) for row in t.virtual_ips.values() if not row.service.peer)
            yield from sorted({*destinations(t), *filter(is_valid_sni, names)})

        here = self._context.datacenter
        policy = Policy(
            intentions=intentions,
            default_allows=self._context.config.acl.allows_calls_by_default,
            branches=(here,) if self._context.is_branch else (),
            removed_datacenters=(),
            personal_identities=people,
            jwt_providers=None,
        )
        allowed = allowed_destinations(Caller(source, here, peer=""), all_services(), policy)
        return QueryResult(index, allowed, watch)

    def _describe(
        self, request: v.ImplicitUpstreamsRequest, names: list[str], find: Find
    ) -> v.IndexedImplicitUpstreams:
        t = self._store.tables
        source = request.service_name
        network = t.virtual_network
        upstreams = []
        for settings in central_upstreams(source, request.gateway_mode, names, find):
            if destination := destination_of(t, settings.destination_name):
                upstreams.append(v.ImplicitUpstream(settings, destination=destination))
            elif row := addresses_of(t, settings.destination_name):
                upstreams.append(
                    v.ImplicitUpstream(settings, (row.address_in(network), *(row.manual_ips or ())))
                )
        mesh = find(c.MESH, c.MESH) or c.MeshConfigEntry()
        return v.IndexedImplicitUpstreams(
            upstreams=tuple(upstreams),
            mesh_destinations_only=mesh.transparent_proxy.mesh_destinations_only,
            mutual_tls_mode=resolve(ServiceConfigRequest(name=source), find).mutual_tls_mode or "",
            network=UNSET if network == v.DEFAULT_NETWORK else str(network),
        )

    async def assign(self, request: v.ManualVIPsRequest, call: Call) -> v.ManualVIPsResponse:
        """Replaces the manual addresses of a service. Other services that have one of them lose it."""
        call.authorizer.require("mesh:write")
        context = self._context
        name = request.service
        wanted = set(request.manual_vips or ())
        _check_manual(wanted, self._store.tables.virtual_network)
        if addresses_of(self._store.tables, name) is None:
            is_found = name in allocation.spellings_in_mesh(self._store, go_lower(name))
            if not is_found or not wanted:
                return v.ManualVIPsResponse(is_found)
            await allocation.enable(context)
            await allocation.reserve(context, [name])
        if (row := find(self._store.tables, name)) and set(row.manual_ips or ()) == wanted:
            return v.ManualVIPsResponse(found=True)
        return await allocation.assign_manual(context, name, sorted(wanted))


def _spelling(t: Tables, row: v.ServiceVirtualIP) -> str:
    """Returns the name that the service has now. Its row keeps the first case of letters for ever."""
    name = row.name
    for node, key in t.connect_names.get(go_lower(name), ()):
        if (name := mesh_name(t.services[node][key])) == row.name:
            break
    return name


def _check_manual(addresses: set[str], virtual: IPv4Network) -> None:
    if len(addresses) > MANUAL_MAX:
        raise RequestError(
            f"cannot associate more than {MANUAL_MAX} manual virtual IPs with the same service"
        )
    for address in sorted(addresses):
        try:
            parsed = IPv4Address(address)
        except ValueError:
            raise RequestError(f"{go_quote(address[:64])} is not a valid IPv4 address") from None
        for network in v.reserved_networks(virtual):
            if parsed in network:
                raise RequestError(f"{address} is reserved: choose an address outside {network}")


def virtual_ips(context: ServerContext) -> Subsystem:
    """The methods for transparent proxies, and the routine that assigns addresses."""
    addresses = VirtualIPs(context)

    async def enable_for_consul(_: ServerMeta) -> None:
        if context.raft_servers().need_current_rules():
            await allocation.enable(context)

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
        leader_routines={"virtual-ips": partial(allocation.run, context)},
        before_consul_joins=enable_for_consul,
    )
