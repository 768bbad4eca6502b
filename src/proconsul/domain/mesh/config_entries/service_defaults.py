"""The config entry `service-defaults` (`agent/structs/config_entry.go`)."""

from collections.abc import Iterator
from typing import Annotated, Any, Self, override

from msgspec import UNSET, UnsetType, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.raw_envoy import RawSetting, raw_settings
from proconsul.domain.base import Int64
from proconsul.domain.catalog.types import (
    EnvoyExtension,
    ExposeConfig,
    MeshGatewayConfig,
    TransparentProxyConfig,
)
from proconsul.domain.catalog.validate import mode_problems
from proconsul.domain.codec.json_view import object_view
from proconsul.domain.fields import Later, Tag, ToJson
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry, unset_if_empty
from proconsul.domain.mesh.config_entries.proxy_defaults import ProxyConfigEntry, default_protocol
from proconsul.domain.mesh.config_entries.upstream_config import (
    UpstreamConfiguration,
    as_config,
    balance_problems,
)
from proconsul.util.gocase import go_lower
lazy from proconsul.domain.mesh.config_entries.extensions.kinds import extension_problems

SERVICE_DEFAULTS = "service-defaults"
_PROXY_SETTINGS = (
    "max_inbound_connections",
    "local_connect_timeout_ms",
    "local_request_timeout_ms",
    "balance_inbound_connections",
    "max_request_headers_kb",
)
type _LaterNumber = Annotated[Int64 | UnsetType | None, Capability.SCHEMA_1_16]


class ServiceConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`service-defaults`: settings for all instances of a service."""

    KIND = SERVICE_DEFAULTS
    NEEDS = Capability.NONE

    protocol: Annotated[str, Tag.KEEP_EMPTY] = ""
    mode: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = UNSET
    transparent_proxy: Annotated[
        TransparentProxyConfig | UnsetType,
        Tag.KEEP_EMPTY,
        Capability.SCHEMA_1_16,
        ToJson(object_view),
    ] = UNSET
    mutual_tls_mode: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = UNSET
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    expose: ExposeConfig = ExposeConfig()
    external_sni: str = ""
    upstream_config: Annotated[UpstreamConfiguration | UnsetType | None, Capability.SCHEMA_1_16] = (
        UNSET
    )
    destination: Annotated[DestinationConfig | UnsetType | None, Capability.SCHEMA_1_16] = UNSET
    max_inbound_connections: _LaterNumber = UNSET
    local_connect_timeout_ms: _LaterNumber = UNSET
    local_request_timeout_ms: _LaterNumber = UNSET
    balance_inbound_connections: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = UNSET
    max_request_headers_kb: Annotated[_LaterNumber, Capability.SCHEMA_1_22] = field(
        default=UNSET, name="MaxRequestHeadersKB"
    )
    envoy_extensions: Later[list[EnvoyExtension]] = UNSET

    def proxy_config(self) -> dict[str, Any]:
        """Returns the fields that become settings of the same name in the `config` of a proxy."""
        return {name: value for name in _PROXY_SETTINGS if (value := getattr(self, name))}

    @override
    def normalize(self) -> Self:
        return structs.replace(
            unset_if_empty(super().normalize()),
            protocol=go_lower(self.protocol),
            upstream_config=self.upstream_config.normalize() if self.upstream_config else UNSET,
        )

    @override
    def problems(self) -> Iterator[str]:
        if self.name == WILDCARD:
            yield "service-defaults name must be the name of a service, and not a wildcard"
        yield from super().problems()
        yield from mode_problems(self.mode, self.transparent_proxy or None, self.mutual_tls_mode)
        yield from balance_problems(
            "balance_inbound_connections", self.balance_inbound_connections or ""
        )
        for name, value in self.proxy_config().items():
            if isinstance(value, int) and value < 0:
                yield f"{name} cannot be negative"
        if self.destination:
            yield from self.destination.problems()
            if "*" in self.name:
                yield "a Destination must have the name of a service, and not a wildcard"
        if self.upstream_config:
            yield from self.upstream_config.problems()
        if self.envoy_extensions:
            yield from extension_problems(self.envoy_extensions)

    @override
    def raw_envoy_settings(self) -> Iterator[RawSetting]:
        central = self.upstream_config or UpstreamConfiguration()
        upstreams = filter(None, (central.defaults, *(central.overrides or ())))
        return raw_settings(*map(as_config, upstreams), extensions=self.envoy_extensions)

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        yield from (("Path", path.path) for path in self.expose.paths or ())
        if self.destination:
            yield from (("Address", address) for address in self.destination.addresses or ())

    @override
    def repeated_names(self) -> Iterator[tuple[str, str]]:
        yield from super().repeated_names()
        yield "Protocol", self.protocol
        yield "ExternalSNI", self.external_sni
        yield "Mode", self.mesh_gateway.mode
        if central := self.upstream_config:
            for upstream in filter(None, (central.defaults, *(central.overrides or ()))):
                yield from (("Name", upstream.name), ("Protocol", upstream.protocol))


def protocol_of(defaults: ServiceConfigEntry | None, proxy: ProxyConfigEntry | None) -> str:
    """Returns a service's protocol: that of its own defaults or, if it has none, that of all proxies."""
    if defaults is not None:
        return go_lower(defaults.protocol) or "tcp"
    return go_lower(_weak_string(default_protocol(proxy) if proxy is not None else None)) or "tcp"


def _weak_string(value: Any) -> str:
    """Converts a scalar in a free-form configuration to a string."""
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, str):
        return value
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value) if isinstance(value, int | float) else ""
