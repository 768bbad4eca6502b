"""What the built-in proxy serves. Settings and defaults are those of Consul's connect/proxy/config.go."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from proconsul.mesh.envoy.settings import Settings
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError

LOOPBACK = "127.0.0.1"
ANY_ADDRESS = "0.0.0.0"
SERVICE = "service"
PREPARED_QUERY = "prepared_query"
LOCAL_CONNECT_TIMEOUT_S = 1.0
HANDSHAKE_TIMEOUT_S = 10.0
CONNECT_TIMEOUT_S = 10.0
_ENVOY_ONLY = {
    "max_inbound_connections", "max_request_headers_kb", "local_request_timeout_ms", "limits",
    "passive_health_check", "balance_inbound_connections", "balance_outbound_connections",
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


def from_registration(service: Mapping[str, Any]) -> ProxyConfig:
    """Reads a proxy as `/v1/agent/service/:id` returns it. Raises `CommandError`."""
    proxy = service.get("Proxy") or {}
    sockets = (upstream.get("LocalBindSocketPath") for upstream in proxy.get("Upstreams") or ())
    if proxy.get("LocalServiceSocketPath") or any(sockets):
        raise CommandError("the built-in proxy has no Unix sockets: use ports, or `connect envoy`")
    if any(upstream.get("DestinationPeer") for upstream in proxy.get("Upstreams") or ()):
        raise CommandError("the built-in proxy cannot call a cluster peer: use `connect envoy`")
    settings = Settings(proxy.get("Config"))
    host = settings.text("bind_address") or service.get("Address") or ANY_ADDRESS
    public = Public(
        (host, settings.number("bind_port") or service["Port"]),
        (proxy.get("LocalServiceAddress") or LOOPBACK, proxy.get("LocalServicePort", 0)),
        settings.seconds("local_connect_timeout_ms") or LOCAL_CONNECT_TIMEOUT_S,
        settings.seconds("handshake_timeout_ms") or HANDSHAKE_TIMEOUT_S,
    )
    upstreams = tuple(map(_upstream, proxy.get("Upstreams") or ()))
    name = proxy.get("DestinationServiceName", "")
    return ProxyConfig(
        name, public, upstreams, service["ID"], settings.block("telemetry"), _ignored(proxy)
    )


def _ignored(proxy: Mapping[str, Any]) -> frozenset[str]:
    configs = [part.get("Config") or {} for part in (proxy, *(proxy.get("Upstreams") or ()))]
    names = {key.lower() for config in configs for key in config if config[key]} & _ENVOY_ONLY
    if proxy.get("Mode") == "transparent":
        names.add("transparent mode")
    if (proxy.get("AccessLogs") or {}).get("Enabled"):
        names.add("AccessLogs")
    return frozenset(names)


def _upstream(fields: Mapping[str, Any]) -> UpstreamListener:
    return UpstreamListener(
        (fields.get("LocalBindAddress") or LOOPBACK, fields["LocalBindPort"]),
        fields["DestinationName"],
        fields.get("DestinationType") or SERVICE,
        fields.get("Datacenter", ""),
        Settings(fields.get("Config")).seconds("connect_timeout_ms") or CONNECT_TIMEOUT_S,
    )


def parse_address(text: str) -> Address:
    """Parses `[host:]port`. The host may be empty. Raises ValueError."""
    host, _, port = text.rpartition(":")
    if not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f'"{text}" has to end with a port from 1 to 65535')
    return host.strip("[]"), int(port)


def parse_upstream(text: str) -> UpstreamListener:
    """Parses `name[.service|.query]:[host:]port`. Raises ValueError."""
    target, colon, address = text.partition(":")
    name, _, kind = target.partition(".")
    if not colon or not name:
        raise ValueError(f'Upstream value should be name:addr in "{text}"')
    if kind not in ("", "service", "query"):
        raise ValueError(f"Upstream type must be blank, 'service', or 'query'. Got: \"{kind}\"")
    host, port = parse_address(address)
    return UpstreamListener(
        (host or LOOPBACK, port), name, PREPARED_QUERY if kind == "query" else SERVICE
    )
