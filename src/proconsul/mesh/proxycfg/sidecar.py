"""Collects the snapshot of a sidecar from its registration and from the servers."""

from proconsul.domain.catalog.types import TRANSPARENT, ExposePath, NodeService, Upstream
from proconsul.domain.mesh.config_entries.disconnects import disconnects_of
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.device_ports import with_device_port
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.local_listeners import (
    ALIASES,
    ALIASES_MAX,
    is_outbound_only,
    parse_alias,
)
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST
from proconsul.mesh.admin_ports import HARMLESS_PATHS
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.registrations import ANY_ADDRESS
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.sidecar import (
    LIVENESS_LISTENER,
    PUBLIC_LISTENER,
    UPSTREAM_HATCHES,
    SidecarSnapshot,
)
from proconsul.mesh.envoy.tls import knows_port_curve
from proconsul.mesh.envoy.upstreams import ResolvedUpstream
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.callers import calling_peers
from proconsul.mesh.proxycfg.destinations import leads_to_admin
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.external import with_external_target
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.overrides import PREPARED_QUERY
from proconsul.mesh.proxycfg.tokens import leaf_of
from proconsul.mesh.proxycfg.transparent import collect_transparent
from proconsul.mesh.proxycfg.upstreams import Upstreams
from proconsul.util import socket_paths
from proconsul.util.address import is_ip
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps

LOOPBACK = "127.0.0.1"


def sidecar_snapshot(
    sidecar: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[SidecarSnapshot | None]:
    """Returns None while the certificates or the intentions are missing."""
    proxy = sidecar.proxy
    settings = Settings(sidecar.proxy.config)
    service = proxy.destination_service_name
    if (trust := inputs.get(fetch.trust)) is None:
        return None
    leaf = leaf_of(service, inputs)
    access = inputs.get(fetch.access, service, agent.default_allows)
    peers = calling_peers(inputs, trust, service) if access and access.may_have_peers else ()
    central = inputs.get(fetch.central, service)
    collector = Upstreams(inputs, agent, trust)
    upstreams: list[tuple[Bind, ResolvedUpstream]] = []
    # Upstreams have no place in the shared Envoy, whose unit neither guards their ports nor publishes names.
    is_member = bool(settings.text(SECRET_DIGEST))
    if is_member and any(not row.centrally_configured for row in proxy.upstreams or ()):
        inputs.leave_out("each upstream", f"run `proconsul services add {service}` to apply it")
    for wanted in () if is_member else proxy.upstreams or ():
        bind = _bind_of(wanted, agent)
        if _is_forbidden(bind.socket_path, agent, inputs):
            continue
        if wanted.device_port and (problem := _port_problem(wanted, inputs)):
            inputs.leave_out(bind.listener, problem.reason)
            continue
        with inputs.section(bind.listener) as upstream:
            upstream.value = collector.collect(wanted, proxy.mesh_gateway.mode)
        if upstream.value is not None:
            upstreams += [(each, upstream.value) for each in _with_aliases(bind, wanted, inputs)]
        yield
    outbound = interception = None
    if proxy.mode == TRANSPARENT and not is_member:
        outbound, interception = yield from collect_transparent(sidecar, collector, inputs)
    mesh = inputs.get(fetch.mesh)
    if leaf is None or access is None or central is None or mesh is None:
        return None
    protocol = settings.text("protocol").lower() or central.protocol
    application, exposed = _local_targets(sidecar, agent, inputs)
    application_socket = proxy.local_service_socket_path or ""
    if _is_forbidden(application_socket, agent, inputs):
        application_socket = ""
        application = ClusterEndpoint(LOOPBACK, 0)
    snapshot = SidecarSnapshot(
        trust=trust,
        leaf=leaf,
        public=_public_bind(sidecar, agent),
        application=application,
        protocol=protocol,
        access=access,
        config=proxy.config,
        upstreams=tuple(upstreams),
        outbound=outbound,
        interception=interception,
        exposed=exposed,
        agent_address=agent.address,
        has_ipv6=agent.has_ipv6,
        application_socket=application_socket,
        peers=peers,
        datacenter=agent.datacenter,
        is_application_down=_is_application_down(sidecar, protocol, agent, inputs),
        disconnects=disconnects_of(mesh.meta, leaf.service),
        is_outbound_only=is_outbound_only(sidecar.meta),
        has_authorizer=bool(inbound_guards(central.extensions or proxy.envoy_extensions)),
    )
    return with_external_target(snapshot, sidecar, agent, inputs)


def _port_problem(upstream: Upstream, inputs: ProxyInputs) -> Refusal | None:
    """Returns why the calls of an upstream could not be kept to the port that it names."""
    if hatch := next(filter(Settings(upstream.config).text, UPSTREAM_HATCHES), None):
        return Refusal(f"remove either {hatch} or device_port")
    if not knows_port_curve(inputs.envoy_version):
        return Refusal("this Envoy is too old for device_port, so use the bundled one")
    return None


def _public_bind(sidecar: NodeService, agent: ProxyEnvironment) -> Bind:
    settings = Settings(sidecar.proxy.config)
    address = sidecar.address if is_ip(sidecar.address) else ""
    if is_outbound_only(sidecar.meta):  # The sidecar's default check connects to this address.
        return Bind(LIVENESS_LISTENER, address or LOOPBACK, sidecar.port)
    host = settings.text("bind_address") or address
    port = settings.number("bind_port") or sidecar.port
    ipv6_host = "::" if agent.has_ipv6 and not host else ""
    return Bind(PUBLIC_LISTENER, host or ANY_ADDRESS, port, ipv6_host=ipv6_host)


def _with_aliases(bind: Bind, upstream: Upstream, inputs: ProxyInputs) -> list[Bind]:
    """Returns all addresses of an upstream. Each gets a listener, so that it changes or fails alone."""
    settings = Settings(upstream.config)
    binds = {(bind.host, bind.port): bind}
    if texts := settings.texts(ALIASES):
        aliases = list(filter(None, map(parse_alias, texts[:ALIASES_MAX])))
        part = f"{ALIASES} of {bind.listener}"
        if settings.text("envoy_listener_json"):
            inputs.leave_out(part, "remove envoy_listener_json to use it")
            return [bind]
        if len(aliases) < len(texts):
            inputs.leave_out(f"a part of {part}", f"give at most {ALIASES_MAX}, each as IP:PORT")
        for alias in aliases:
            binds.setdefault(alias, Bind(bind.name, *alias, freebind=True))
    return list(binds.values())


def _is_application_down(
    sidecar: NodeService, protocol: str, agent: ProxyEnvironment, inputs: ProxyInputs
) -> bool:
    """Returns False unless the application has a TCP port on this machine. HTTP callers retry anyway."""
    proxy = sidecar.proxy
    is_local = proxy.local_service_address in ("", LOOPBACK, "::1", "localhost", agent.address)
    if agent.host and is_local and proxy.local_service_port and protocol not in HTTP_PROTOCOLS:
        return agent.host.has_stopped(proxy.local_service_port, agent.address, inputs)
    return False


def _is_forbidden(socket_path: str, agent: ProxyEnvironment, inputs: ProxyInputs) -> bool:
    """Returns True, and notes it for the log, if a sidecar may neither call nor replace the socket."""
    if agent.protected is None or not (socket_path and socket_paths.is_reserved(socket_path)):
        return False
    reason = "this name is reserved for agents and Envoy's admin interface, so choose another"
    inputs.leave_out(f"the socket {socket_path}", reason)
    return True


def _local_targets(
    sidecar: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> tuple[ClusterEndpoint, tuple[ExposePath, ...]]:
    """Returns the application and the exposed paths. With the port 0, Envoy gets no endpoint."""
    host = sidecar.proxy.local_service_address or LOOPBACK
    port = sidecar.proxy.local_service_port
    exposed = tuple(
        path
        for path in (*(sidecar.proxy.expose.paths or ()), *agent.exposed_checks(sidecar))
        if path.path in HARMLESS_PATHS
        or not leads_to_admin(agent, inputs, host, path.local_path_port)
    )
    return ClusterEndpoint(host, 0 if leads_to_admin(agent, inputs, host, port) else port), exposed


def _bind_of(upstream: Upstream, agent: ProxyEnvironment) -> Bind:
    """The name is Consul's identifier of the upstream."""
    kind = f"{PREPARED_QUERY}:" if upstream.destination_type == PREPARED_QUERY else ""
    datacenter = f"?dc={upstream.datacenter}" if upstream.datacenter else ""
    peer = f"?peer={upstream.destination_peer}" if upstream.destination_peer else ""
    name = f"{kind}{upstream.destination_name}{peer or datacenter}"
    name = with_device_port(name, upstream.device_port or 0, is_udp=bool(upstream.device_udp))
    if path := upstream.local_bind_socket_path:
        return Bind(
            name=name,
            host="",
            port=0,
            socket_path=path,
            socket_mode=int(upstream.local_bind_socket_mode or "0", 8),
        )
    if upstream.local_bind_address:
        return Bind(name, upstream.local_bind_address, upstream.local_bind_port)
    return Bind(name, LOOPBACK, upstream.local_bind_port, ipv6_host="::1" if agent.has_ipv6 else "")
