"""What the built-in proxy serves. Settings and defaults are those of Consul's connect/proxy/config.go."""

from dataclasses import dataclass, field

from proconsul.client.models import AgentService, ConnectProxyConfig, Upstream
from proconsul.domain.catalog.types import CONNECT_PROXY, TRANSPARENT
from proconsul.domain.mesh.local_listeners import ALIASES, is_outbound_only
from proconsul.mesh.builtin_proxy.dialer import CONNECT_TIMEOUT_S
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError

LOOPBACK = "127.0.0.1"
ANY_ADDRESS = "0.0.0.0"
SERVICE = "service"
PREPARED_QUERY = "prepared_query"
LOCAL_CONNECT_TIMEOUT_S = 1.0
HANDSHAKE_TIMEOUT_S = 10.0
_ENVOY_ONLY = {
    "max_inbound_connections", "max_request_headers_kb", "local_request_timeout_ms", "limits",
    "passive_health_check", "balance_inbound_connections", "balance_outbound_connections",
    ALIASES,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Public:
    """The listener for calls to the proxy's own service."""

    bind: Address
    application: Address
    connect_timeout_s: float = LOCAL_CONNECT_TIMEOUT_S
    handshake_timeout_s: float = HANDSHAKE_TIMEOUT_S


@dataclass(frozen=True, slots=True)
class UpstreamListener:
    """A local listener that leads to a service, or to the result of a prepared query."""

    bind: Address
    name: str
    kind: str = SERVICE
    datacenter: str = ""
    connect_timeout_s: float = CONNECT_TIMEOUT_S
    gateway_mode: str = ""
    is_pinned: bool = False
    """If True, calls do not fail over from `datacenter`."""
    device_port: int = 0


@dataclass(frozen=True, slots=True)
class ProxyConfig:
    """The service that the proxy represents, and its listeners."""

    service: str
    public: Public | None
    upstreams: tuple[UpstreamListener, ...]
    proxy_id: str = ""
    """The registration whose changes the proxy follows. It is empty if flags configure the proxy."""
    telemetry: Settings = field(default_factory=lambda: Settings(None))
    ignored: frozenset[str] = frozenset()
    """The settings of the registration that only Envoy applies."""


def from_registration(service: AgentService) -> ProxyConfig:
    """Returns the configuration of a registered proxy. Raises `CommandError`."""
    proxy = service.proxy
    sockets = (upstream.local_bind_socket_path for upstream in proxy.upstreams)
    if proxy.local_service_socket_path or any(sockets):
        raise CommandError("the built-in proxy has no Unix sockets: use ports, or `connect envoy`")
    if any(upstream.destination_peer for upstream in proxy.upstreams):
        raise CommandError("the built-in proxy cannot call a cluster peer: use `connect envoy`")
    if any(upstream.device_udp for upstream in proxy.upstreams):
        raise CommandError("the built-in proxy carries no UDP: use `connect envoy`")
    if is_outbound_only(service.meta):
        raise CommandError(
            "the built-in proxy would accept calls for this service: use `connect envoy`"
        )
    if ExternalTarget.from_config(proxy.config, proxy.local_service_port):
        raise CommandError("the built-in proxy has no external_host: use `connect envoy`")
    settings = Settings(proxy.config)
    host = settings.text("bind_address") or service.address or ANY_ADDRESS
    public = Public(
        (host, settings.number("bind_port") or service.port),
        (proxy.local_service_address or LOOPBACK, proxy.local_service_port),
        settings.seconds("local_connect_timeout_ms") or LOCAL_CONNECT_TIMEOUT_S,
        settings.seconds("handshake_timeout_ms") or HANDSHAKE_TIMEOUT_S,
    )
    return ProxyConfig(
        service=proxy.destination_service_name,
        public=public,
        # An upstream without a port only carries central settings.
        upstreams=tuple(_listener(each, proxy) for each in proxy.upstreams if each.local_bind_port),
        proxy_id=service.id,
        telemetry=settings.block("telemetry"),
        ignored=_ignored(proxy),
    )


def check_startable(service: AgentService) -> None:
    """Raises `CommandError` if only Envoy can run this proxy."""
    if service.kind != CONNECT_PROXY:
        raise CommandError(f"{service.id} is a gateway: run it with `connect envoy`")
    if service.proxy.mode == TRANSPARENT:
        raise CommandError(
            f'{service.id} is transparent: run it with `connect envoy`, or set its mode to "direct"'
        )


def _ignored(proxy: ConnectProxyConfig) -> frozenset[str]:
    configs = [proxy.config, *(upstream.config for upstream in proxy.upstreams)]
    names = {key.lower() for config in configs for key in config if config[key]} & _ENVOY_ONLY
    if proxy.mode == TRANSPARENT:
        names.add("transparent mode")
    if proxy.access_logs and proxy.access_logs.enabled:
        names.add("AccessLogs")
    if proxy.envoy_extensions:
        names.add("EnvoyExtensions")
    return frozenset(names)


def _listener(upstream: Upstream, proxy: ConnectProxyConfig) -> UpstreamListener:
    timeout_s = Settings(upstream.config).seconds("connect_timeout_ms")
    modes = (row.mode for row in (upstream.mesh_gateway, proxy.mesh_gateway) if row)
    return UpstreamListener(
        bind=(upstream.local_bind_address or LOOPBACK, upstream.local_bind_port),
        name=upstream.destination_name,
        kind=upstream.destination_type or SERVICE,
        datacenter=upstream.datacenter,
        connect_timeout_s=timeout_s or CONNECT_TIMEOUT_S,
        gateway_mode=next(filter(None, modes), ""),
        device_port=upstream.device_port,
    )
