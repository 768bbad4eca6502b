"""The snapshot of an API gateway, and the Envoy resources that follow from it (docs/design/calls.md).

The gateway accepts calls from outside of the mesh, and calls services under its own name. It binds
routes to listeners itself, and so never waits for the statuses that the leader stores.
"""

from collections.abc import Mapping, Sequence
from copy import replace
from dataclasses import dataclass, field

from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayConfigEntry,
)
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.config_entries.upstream_config import (
    UpstreamLimits,
    gateway_upstream_config,
)
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.edge.binding import (
    GatewayBinding,
    ListenerBinding,
    Referents,
    RouteEntry,
    backends_of,
    bind_checked,
    check_route,
)
from proconsul.domain.mesh.edge.detours import limited_services
from proconsul.domain.mesh.edge.limits import route_limits
from proconsul.domain.mesh.edge.ports import (
    listeners_by_port,
    redirect_table,
    routed_hostnames,
    secure_ports,
)
from proconsul.domain.mesh.edge.precedence import candidates_of
from proconsul.domain.mesh.edge.protection import (
    UNVERIFIED_BACKEND,
    is_unverified,
    protected_services,
)
from proconsul.domain.mesh.edge.published import is_published, published_chain
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.callees import ALL_CHAINS, calling
from proconsul.mesh.envoy.edge.authorizers import skip_by_default
from proconsul.mesh.envoy.edge.certificates import (
    CertificateEntry,
    CertificateFileState,
    ServedListener,
    ShownCertificate,
    certificate_secret,
    inspect_certificate,
)
from proconsul.mesh.envoy.edge.challenges import add_challenges
from proconsul.mesh.envoy.edge.listeners import GatewayPort, http_listeners, tcp_listeners
from proconsul.mesh.envoy.edge.policies import add_policies, limit_port, limits_of
from proconsul.mesh.envoy.edge.redirects import add_offloaded, add_redirects
from proconsul.mesh.envoy.edge.routes import RouteInputs, virtual_hosts
from proconsul.mesh.envoy.resources import ResourceSet, XdsResource
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, add_visitor_clusters, callees_of

type _Certificates = Mapping[tuple[str, str], ShownCertificate]
"""By the kind and the name of their entries."""


@dataclass(frozen=True, slots=True)
class APIGatewaySnapshot:
    """Everything that one API gateway serves."""

    trust: tls.ProxyTrust
    leaf: tls.Leaf
    addresses: tuple[str, ...]
    """Each port is opened on all of them."""
    entry: APIGatewayConfigEntry
    policy: GatewayPolicyConfigEntry
    routes: Sequence[RouteEntry]
    """The routes that name this gateway as a parent."""
    route_inputs: RouteInputs
    upstreams: Mapping[str, ResolvedUpstream]
    """By name, for every backend of `routes` that has a discovery chain."""
    certificates: Sequence[tuple[CertificateEntry, CertificateFileState]] = field(repr=False)
    thumbprints: Mapping[str, str] = field(default_factory=dict)
    """The ACME account of each hostname whose challenges the gateway responds to."""
    envoy_version: tuple[int, ...] = ()


def api_gateway_resources(snapshot: APIGatewaySnapshot, assembly: Assembly) -> ResourceSet:
    """Returns all Envoy resources of an API gateway. Equal snapshots give equal bytes."""
    gateway = snapshot.leaf.service
    assembly.add(gateway, tls.secrets, snapshot.trust, snapshot.leaf)
    certificates = _add_certificates(assembly, snapshot.certificates)
    binding = _bind(assembly, snapshot, certificates)
    _add_backends(assembly, snapshot, binding)
    ports = listeners_by_port(binding)
    for listeners in ports.values():
        if usable := [bound for bound in listeners if bound.is_usable]:
            backends = (
                snapshot.upstreams[name]
                for bound in usable
                for attachment in bound.attachments
                for name in attachment.route.valid_backends
            )
            with calling(assembly, {ALL_CHAINS: callees_of(backends)}, snapshot.trust.cutoffs):
                _add_listeners(assembly, snapshot, binding, usable, certificates)
    assembly.share_group(
        "the routes",
        gateway,
        _add_routes,
        binding,
        snapshot.route_inputs,
        snapshot.policy,
        snapshot.thumbprints,
    )
    return assembly.finish()


def _add_certificates(
    assembly: Assembly, entries: Sequence[tuple[CertificateEntry, CertificateFileState]]
) -> _Certificates:
    served = {}
    for entry, files in entries:
        name = f"the {entry.KIND} {entry.name}"
        certificate = assembly.share(name, name, inspect_certificate, entry, files)
        if certificate and assembly.add(name, certificate_secret, certificate.secret, entry):
            served[entry.KIND, entry.name] = certificate
    return served


def _bind(
    assembly: Assembly, snapshot: APIGatewaySnapshot, certificates: _Certificates
) -> GatewayBinding:
    """Validates only the routes that have changed."""
    protocols = {name: upstream.chain.protocol for name, upstream in snapshot.upstreams.items()}
    providers = frozenset(snapshot.route_inputs.providers)
    routes = []
    for route in snapshot.routes:
        own = {backend: protocols.get(backend, "") for backend in backends_of(route)}
        name = f"the {route.KIND} {route.name}"
        if checked := assembly.share(name, name, check_route, route, Referents(own, (), providers)):
            routes.append(checked)
    return bind_checked(snapshot.entry, routes, Referents(protocols, certificates, providers))


def _add_backends(
    assembly: Assembly, snapshot: APIGatewaySnapshot, binding: GatewayBinding
) -> None:
    """Backends may share a cluster, whose first version stays. So those with limits come first."""
    gateway = snapshot.leaf.service
    defaults = snapshot.entry.defaults or UpstreamLimits()
    limits = route_limits(binding)
    narrowed = _narrowed_chains(binding, snapshot.upstreams)
    for name in sorted(binding.backends, key=lambda name: (name not in limits, name)):
        upstream = snapshot.upstreams[name]
        if config := gateway_upstream_config(defaults, limits.get(name, UpstreamLimits())):
            upstream = replace(upstream, config=config)
        assembly.share_group(name, (gateway, name), add_visitor_clusters, gateway, upstream)
        for digest, chain in sorted(narrowed.get(name, {}).items()):
            variant = replace(upstream, chain=chain)
            label = f"{name} (variant {digest})"
            assembly.share_group(label, (gateway, label), add_visitor_clusters, gateway, variant)


def _narrowed_chains(
    binding: GatewayBinding, upstreams: Mapping[str, ResolvedUpstream]
) -> dict[str, dict[str, CompiledDiscoveryChain]]:
    """Returns the chains from which published routes have removed failover, by backend and by hash."""
    candidates = (
        candidate
        for bound in binding.listeners
        for attachment in bound.attachments
        if is_published(attachment.route.entry)
        for candidate in candidates_of(bound.listener, attachment.route)
    )
    narrowed: dict[str, dict[str, CompiledDiscoveryChain]] = {}
    for candidate in candidates:
        for backend in candidate.rule.services or ():
            if backend.weight and (upstream := upstreams.get(backend.name)):
                chain = published_chain(candidate, upstream.chain)
                if chain is not upstream.chain:
                    narrowed.setdefault(backend.name, {})[chain.customization_hash] = chain
    return narrowed


def _add_listeners(
    assembly: Assembly,
    snapshot: APIGatewaySnapshot,
    binding: GatewayBinding,
    listeners: Sequence[ListenerBinding],
    certificates: _Certificates,
) -> None:
    """Adds the usable listeners of one port. A TCP port is open only if it has a route."""
    first = listeners[0]
    served = tuple(
        ServedListener(
            bound.listener, tuple(certificates[row.kind, row.name] for row in bound.certificates)
        )
        for bound in listeners
    )
    port = GatewayPort(snapshot.leaf.service, snapshot.addresses, first.listener.port, served)
    name = f"port {port.number}"
    if first.listener.route_protocol == "http":
        assembly.add(name, http_listeners, port, snapshot.policy, snapshot.envoy_version)
    elif first.attachments:
        upstream = snapshot.upstreams[first.attachments[0].route.valid_backends[0]]
        # Its protocol keeps any other chain from leading to a service that speaks HTTP.
        if is_unverified(upstream.chain) and protected_services(binding.listeners):
            assembly.leave_out(name, UNVERIFIED_BACKEND)
            return
        assembly.add(name, tcp_listeners, port, upstream.chain, upstream.leases)


def _add_routes(
    assembly: Assembly,
    binding: GatewayBinding,
    inputs: RouteInputs,
    policy: GatewayPolicyConfigEntry,
    thumbprints: Mapping[str, str],
) -> None:
    """Adds the routes of all HTTP ports, each named after its port."""
    ports = {
        port: rows
        for port, rows in listeners_by_port(binding).items()
        if rows[0].listener.route_protocol == "http"
    }
    inputs = replace(
        inputs,
        protected=protected_services(binding.listeners),
        limited=limited_services(binding.listeners, limits_of(inputs)),
    )
    add_policies(assembly, [bound for rows in ports.values() for bound in rows], inputs)
    by_port = {}
    for port, listeners in ports.items():
        routes = RouteConfiguration(name=str(port), ignore_port_in_host_matching=True)
        routes.virtual_hosts.extend(virtual_hosts(assembly, routes.name, listeners, inputs))
        limit_port(routes, inputs)
        skip_by_default(routes, binding.gateway)
        by_port[port] = routes
    secure = secure_ports(ports)
    for port, routes in by_port.items():
        if secure and port not in secure and policy.trusted_proxies:
            # A firewall may hide further TLS ports, so the proxy must not lead to those.
            add_offloaded(routes, by_port[secure[0]], routed_hostnames(ports[port]))
        add_redirects(routes, redirect_table(ports, port, policy))
        if port not in secure:
            add_challenges(routes, thumbprints)
        assembly.resources.append(XdsResource.of(routes.name, routes))
