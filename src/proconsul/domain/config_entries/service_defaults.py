"""The config entry `service-defaults` (`agent/structs/config_entry.go`)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Any, Self

from msgspec.structs import replace
from typing_extensions import override

from proconsul.domain.catalog import ExposeConfig, MeshGatewayConfig
from proconsul.domain.config_entries.entry import ConfigEntry
from proconsul.domain.config_entries.proxy_defaults import ProxyConfigEntry, default_protocol
from proconsul.domain.fields import Tag
from proconsul.util.gocase import go_lower

SERVICE_DEFAULTS = "service-defaults"


class ServiceConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`service-defaults`: settings for all instances of a service."""

    KIND = SERVICE_DEFAULTS
    IN_CONSUL_1_8 = True

    protocol: Annotated[str, Tag.KEEP_EMPTY] = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    expose: ExposeConfig = ExposeConfig()
    external_sni: str = ""

    @override
    def normalize(self) -> Self:
        return replace(super().normalize(), protocol=go_lower(self.protocol))

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        return (("Path", path.path) for path in self.expose.paths or ())

    @override
    def repeated_names(self) -> Iterator[tuple[str, str]]:
        yield from super().repeated_names()
        yield "Protocol", self.protocol
        yield "ExternalSNI", self.external_sni
        yield "Mode", self.mesh_gateway.mode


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
