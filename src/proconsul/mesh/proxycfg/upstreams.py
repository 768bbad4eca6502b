"""Collects where the calls for an upstream go: to its instances, or to mesh gateways that lead to them."""

from copy import replace
from functools import lru_cache, partial

from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, SpiffeServiceId
from proconsul.domain.mesh.call.route import CallingProxy, MeshRoute, query_gateway_mode, route
from proconsul.domain.mesh.config_entries.destination import destination_subset
from proconsul.domain.mesh.config_entries.kinds import ServiceResolverSubset
from proconsul.domain.mesh.discovery_chain import types as chains
from proconsul.domain.mesh.discovery_chain.compile import CONNECT_TIMEOUT_NS, customization_hash
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.queries.gateways import NO_SUBSET, UNSELECTED
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.names import is_valid_sni, peer_cluster, service_sni, trust_domain_of
from proconsul.mesh.envoy.resources import digest_of
from proconsul.mesh.envoy.timeouts import UNMEASURED_ROUND_TRIP_MS
from proconsul.mesh.envoy.tls import ProxyTrust
from proconsul.mesh.envoy.transparent import DirectTarget
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget
from proconsul.mesh.proxycfg import fetch, links
from proconsul.mesh.proxycfg.destinations import GATEWAYS, DestinationFilter, keep_all
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.imports import ImportedService
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.overrides import PREPARED_QUERY, overrides_of
from proconsul.mesh.proxycfg.peer_targets import PeerTargets
from proconsul.mesh.proxycfg.pools import Pools
from proconsul.mesh.proxycfg.prepared_queries import QuerySelection, prepared_query, subset_to_call


class Upstreams:
    """The upstreams of one proxy."""

    def __init__(
        self,
        inputs: ProxyInputs,
        agent: ProxyEnvironment,
        trust: ProxyTrust,
        *,
        shares_routes: bool = False,
        permitted: DestinationFilter = keep_all,
    ) -> None:
        """`shares_routes` is True if the routes of several upstreams are in one resource of Envoy."""
        self._shares_routes = shares_routes
        self._permitted = permitted
        self._inputs = inputs
        self._datacenter = agent.datacenter
        self._caller = CallingProxy(agent.datacenter, is_built_in=False)
        self._topology = links.call_topology(inputs, agent, trust.branches)
        self._trust_domain = trust.domain
        self.peers = PeerTargets(inputs, agent, trust, permitted)
        self._other_domains = trust.other_domains
        self._roots_pem = trust.roots_pem
        self._cutoffs = trust.cutoffs.called or {}
        self._branches = trust.branches
        self._naming_domain = inputs.naming_domain(trust.domain)
        self._owners: dict[str, str] = {}
        """The service that each cluster leads to, or its settings if that is in a peer, by its name."""
        self._query_overrides: dict[str, DiscoveryChainRequest] = {}
        """The settings of the first upstream for each prepared query, by the name of its cluster."""

    def collect(self, wanted: catalog.Upstream, default_mode: str = "") -> ResolvedUpstream | None:
        """Returns None while its chain is not known. `default_mode` is the proxy's gateway mode."""
        found = self._to_first_port(wanted, default_mode)
        if not (found and wanted.device_port):
            return found
        if wanted.device_udp:
            return found.to_udp_port(wanted.device_port, self._cutoffs)
        return found.to_device_port(wanted.device_port)

    def _to_first_port(
        self, wanted: catalog.Upstream, default_mode: str
    ) -> ResolvedUpstream | None:
        overrides = overrides_of(wanted, self._datacenter, default_mode)
        if wanted.destination_type == PREPARED_QUERY:
            return self._of_query(wanted, overrides)
        if peer := wanted.destination_peer:
            imported = self.peers.service(peer, wanted.destination_name)
            return self.of_peer(wanted, imported, default_mode)
        chain = self._inputs.get(
            fetch.chain, wanted.destination_name, overrides, self._shares_routes
        )
        if chain is None:
            return None
        pools = self._pools(chain, overrides)
        targets = {}
        renamed = {}
        for key, target in (chain.targets or {}).items():
            if target.peer:
                imported = self.peers.service(target.peer, target.service)
                resolved = self.peers.target(target, imported, self._route(target))
                targets[key] = pools.to_peer(resolved, imported)
                renamed[key] = replace(target, name=self._peer_cluster(chain, key, targets[key]))
                continue
            found = self._inputs.get(
                fetch.instances, target.service, target.datacenter, target.subset, True
            )
            targets[key] = pools.to_datacenter(self._checked_target(target, found), found)
            name = target.name
            if not name.endswith(self._naming_domain) and (domain := trust_domain_of([name])):
                name = name.removesuffix(domain) + self._naming_domain
            # The service `v1.db` has the name of the subset `v1` of `db`, and must not get its calls.
            if self._owners.setdefault(name, target.service) != target.service:
                name = f"{name}~{target.service}"
            if name != target.name:
                renamed[key] = replace(target, name=name)
        if renamed:
            chain = replace(chain, targets={**(chain.targets or {}), **renamed})
        return ResolvedUpstream(chain, targets, wanted.config)

    def of_peer(
        self, wanted: catalog.Upstream, found: ImportedService, default_mode: str = ""
    ) -> ResolvedUpstream:
        """An imported service becomes a chain with one target, since only the peer's entries route it."""
        name = wanted.destination_name
        peer = wanted.destination_peer or ""
        overrides = overrides_of(wanted, self._datacenter, default_mode)
        if found.names and not overrides.override_protocol:
            overrides = replace(overrides, override_protocol=found.names.protocol)
        gateway = overrides.override_mesh_gateway
        target = chains.DiscoveryTarget(service=name, peer=peer, mesh_gateway=gateway)
        resolved = self.peers.target(target, found, self._route(target))
        cluster = self._peer_cluster(_chain_to(target, overrides), name, resolved)
        chain = _chain_to(replace(target, name=cluster), overrides)
        resolved = self._pools(chain, overrides).to_peer(resolved, found)
        return ResolvedUpstream(chain, {name: resolved}, wanted.config)

    def _pools(
        self, chain: chains.CompiledDiscoveryChain, overrides: DiscoveryChainRequest
    ) -> Pools:
        name = f"{chain.start_node} in {chain.datacenter} by {overrides.override_mesh_gateway.mode}"
        return Pools(self._inputs, name, chain.protocol, self._roots_pem)

    def _peer_cluster(
        self, chain: chains.CompiledDiscoveryChain, key: str, resolved: UpstreamTarget
    ) -> str:
        """Returns Consul's name, unless another upstream has it for a cluster that works differently."""
        target = (chain.targets or {})[key]
        domain = resolved.roots and resolved.roots.domain
        name = peer_cluster(target.service, target.peer or "", domain or "unknown")
        resolvers = (node.resolver for node in (chain.nodes or {}).values() if node.resolver)
        if (resolver := next((row for row in resolvers if row.target == key), None)) is None:
            return name  # a failover target has no cluster of this name
        settings = repr((chain.protocol, self._route(target).has_own_gateways, resolver.failover))
        if self._owners.setdefault(name, settings) == settings:
            return name
        return f"{digest_of(settings.encode(errors='replace'), 4)}~{name}"

    def local_instances(self, service: str) -> fetch.Instances:
        """Returns the proxies in this datacenter that accept calls for a service."""
        here = self._datacenter
        found = self._inputs.get(fetch.instances, service, here, ServiceResolverSubset(), True)
        return found or fetch.Instances(service, here)

    def direct_target(self, service: str, upstream: ResolvedUpstream | None) -> DirectTarget:
        """Returns how single instances are called. The timeout is that of the service in its own chain."""
        chain = upstream.chain if upstream else chains.CompiledDiscoveryChain()
        timeouts_ns = (
            node.resolver.connect_timeout_ns
            for node in (chain.nodes or {}).values()
            if node.resolver and (chain.targets or {})[node.resolver.target].service == service
        )
        timeout_s = next(timeouts_ns, CONNECT_TIMEOUT_NS) / 1e9
        return DirectTarget(service, self._local_target(service), timeout_s)

    def _local_target(self, service: str, subset: str = "") -> UpstreamTarget:
        """Returns the names of a service in this datacenter, without endpoints."""
        sni = service_sni(service, self._datacenter, self._trust_domain, subset=subset)
        target = chains.DiscoveryTarget(service=service, datacenter=self._datacenter, sni=sni)
        return self._target(target, None)

    def of_destination(self, wanted: catalog.Upstream, address: str) -> ResolvedUpstream:
        """One address of a `Destination` becomes a chain that leads to its terminating gateways."""
        name = wanted.destination_name
        here = self._datacenter
        subset = destination_subset(address)
        cluster = service_sni(name, here, self._naming_domain, subset=subset)
        if self._owners.setdefault(cluster, name) != name:
            cluster = f"{cluster}~{name}"
        target = chains.DiscoveryTarget(service=name, datacenter=here, name=cluster)
        gateways = replace(
            self._local_target(name, subset),
            endpoints=tuple(sorted(self.local_instances(name).terminating)),
            is_routed_by_sni=True,
        )
        chain = _chain_to(target, overrides_of(wanted, here, ""))
        return ResolvedUpstream(chain, {name: gateways}, wanted.config)

    def _of_query(
        self, wanted: catalog.Upstream, overrides: DiscoveryChainRequest
    ) -> ResolvedUpstream:
        """A prepared query becomes a chain with one target, in the datacenter that has answered."""
        name = wanted.destination_name
        datacenter = overrides.evaluate_in_datacenter
        cluster = f"{name}.{DEFAULT_NAMESPACE}.{datacenter}.query.{self._naming_domain}"
        timeout_ns = overrides.override_connect_timeout_ns or CONNECT_TIMEOUT_NS
        target = chains.DiscoveryTarget(service=name, datacenter=datacenter, name=cluster)
        mode = overrides.override_mesh_gateway.mode
        digest = ""
        if self._query_overrides.setdefault(cluster, overrides) != overrides:
            digest = customization_hash(mode, overrides.override_protocol, timeout_ns)
        chain = replace(_chain_to(target, overrides), customization_hash=digest)
        pools = self._pools(chain, overrides)
        result = self._inputs.get(prepared_query, name, datacenter)
        found = result.instances if result else None
        if found is not None and self._is_other_branch(datacenter):
            # A branch's own query may lead only to that branch.
            is_valid = is_valid_sni(service_sni(found.service, datacenter, self._trust_domain))
            if found.peer or found.datacenter != datacenter or not is_valid:
                found = fetch.Instances(name, datacenter)
        if found is not None:
            target = self._result_target(found, mode)
        if found is not None and found.peer:
            selected = {(row.host, row.port) for row in found.endpoints}
            imported = self.peers.service(found.peer, found.service)
            resolved = self.peers.target(target, imported, self._route(target), selected)
            resolved = pools.to_peer(resolved, imported)
            return ResolvedUpstream(chain, {name: resolved}, wanted.config)
        resolved = self._target(target, found)
        if result and found and not result.ignores_labels:
            resolved = self._kept_to_query(
                name, datacenter, replace(result, instances=found), resolved
            )
        return ResolvedUpstream(chain, {name: pools.to_datacenter(resolved, found)}, wanted.config)

    def _kept_to_query(
        self, name: str, datacenter: str, result: QuerySelection, target: UpstreamTarget
    ) -> UpstreamTarget:
        """Returns the target with a server name that leads no gateway to an unselected instance.

        That also holds while it dials no gateway. At a failover, Envoy gives the new endpoints to the old
        version of the cluster for a moment.
        """
        found = result.instances
        sni = partial(service_sni, found.service, found.datacenter, self._trust_domain)
        closed = sni(subset=NO_SUBSET)
        if not (target.is_behind_gateways and found.is_healthy):
            is_needed = bool(found.terminating) and not target.is_behind_gateways
            return target if is_needed or not is_valid_sni(closed) else replace(target, sni=closed)
        subset = subset_to_call(self._inputs, name, datacenter, result)
        if subset is not None and is_valid_sni(wanted := sni(subset=subset)):
            return replace(target, sni=wanted)
        self._inputs.leave_out(f"the route of the prepared query {name}", UNSELECTED)
        return replace(target, sni=closed if is_valid_sni(closed) else "", endpoints=())

    def _is_other_branch(self, datacenter: str) -> bool:
        return datacenter in self._branches and datacenter != self._datacenter

    def _result_target(self, found: fetch.Instances, mode: str) -> chains.DiscoveryTarget:
        """Returns the target for the result of a prepared query. `mode` is that of the upstream."""
        if found.datacenter != self._datacenter:
            mode = query_gateway_mode(
                mode, found.service, lambda *key: self._inputs.get(fetch.gateway_mode, *key) or ""
            )
        return chains.DiscoveryTarget(
            service=found.service,
            datacenter=found.datacenter,
            mesh_gateway=catalog.MeshGatewayConfig(mode),
            sni=service_sni(found.service, found.datacenter, self._trust_domain),
            peer=found.peer,
        )

    def _checked_target(
        self, target: chains.DiscoveryTarget, found: fetch.Instances | None
    ) -> UpstreamTarget:
        """Returns a target whose terminating gateways are only as healthy as the service behind them."""
        unchecked = self._target(target, found)
        if found is None or not found.terminating:
            return unchecked
        behind = self._inputs.get(
            fetch.instances, target.service, target.datacenter, target.subset, False
        )
        if behind is None or behind.is_healthy:
            return unchecked
        endpoints = tuple(
            replace(endpoint, healthy=False) if endpoint in found.terminating else endpoint
            for endpoint in found.endpoints
        )
        checked = self._target(target, replace(found, endpoints=endpoints))
        return replace(checked, last_resort=unchecked)

    def _target(
        self, target: chains.DiscoveryTarget, found: fetch.Instances | None
    ) -> UpstreamTarget:
        datacenter = target.datacenter
        is_branch = self._is_other_branch(datacenter)
        way = self._route(target)
        identity = (
            "" if target.external else _identity(self._trust_domain, datacenter, target.service)
        )
        aliases = tuple(
            _identity(other, datacenter, target.service) for other in self._other_domains
        )
        is_remote = datacenter != self._datacenter
        if not way.has_gateways:
            is_routed = target.external or bool(found and found.terminating)
            return UpstreamTarget(
                datacenter=datacenter,
                sni=target.sni,
                identity=identity,
                endpoints=self._permitted(target.service, found.endpoints) if found else None,
                is_routed_by_sni=is_routed,
                aliases=aliases,
                round_trip_ms=UNMEASURED_ROUND_TRIP_MS if is_remote else 0,
                has_local_endpoints=not is_remote and not target.subset.filter,
                is_remote=is_remote,
                caller_datacenter=self._datacenter,
                service=target.service,
            )
        if gateways := self._gateways(self._datacenter if way.has_own_gateways else datacenter):
            gateways = self._permitted(GATEWAYS, gateways)
        branch_roots = self._branches[datacenter] if is_branch else ""
        if is_branch and (target.external or not branch_roots):
            gateways = ()
        # If only the servers of a datacenter are silent, its services may still work, so they are tried.
        if gateways and found is not None and not found.is_healthy:
            gateways = tuple(replace(gateway, healthy=False) for gateway in gateways)
        return UpstreamTarget(
            datacenter,
            target.sni,
            identity,
            gateways,
            is_routed_by_sni=True,
            aliases=aliases,
            round_trip_ms=links.sidecar_round_trip_ms(self._inputs, target.datacenter),
            has_local_endpoints=way.has_own_gateways,
            is_remote=is_remote,
            branch_roots=branch_roots,
            is_behind_gateways=True,
            service=target.service,
            caller_datacenter=self._datacenter,
        )

    def _route(self, target: chains.DiscoveryTarget) -> MeshRoute:
        return route(self._caller, target, self._topology)

    def _gateways(self, datacenter: str) -> tuple[ClusterEndpoint, ...] | None:
        if datacenter != self._datacenter:
            remote = (self._inputs.get(fetch.remote_datacenters) or {}).get(datacenter)
            if remote is not None:
                return remote.gateways
        return self._inputs.get(fetch.mesh_gateways, datacenter)


def _chain_to(
    target: chains.DiscoveryTarget, overrides: DiscoveryChainRequest
) -> chains.CompiledDiscoveryChain:
    """Returns a chain with a single target, whose ID is the name of its service."""
    name = target.service
    timeout_ns = overrides.override_connect_timeout_ns or CONNECT_TIMEOUT_NS
    resolver = chains.DiscoveryResolver(default=True, connect_timeout_ns=timeout_ns, target=name)
    return chains.CompiledDiscoveryChain(
        service_name=name,
        datacenter=target.datacenter,
        protocol=overrides.override_protocol or "tcp",
        start_node=name,
        nodes={name: chains.DiscoveryGraphNode(chains.RESOLVER, name, resolver=resolver)},
        targets={name: target},
    )


@lru_cache(maxsize=1024)  # every snapshot needs it for every target
def _identity(trust_domain: str, datacenter: str, service: str) -> str:
    return SpiffeServiceId(trust_domain, DEFAULT_NAMESPACE, datacenter, service).uri
