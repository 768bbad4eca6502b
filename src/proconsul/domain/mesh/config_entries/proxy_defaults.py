"""The config entry `proxy-defaults` (`agent/structs/config_entry.go`)."""

from collections.abc import Iterator
from typing import Annotated, Any, Self, override

from msgspec import UNSET, UnsetType, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.raw_envoy import RawSetting, raw_settings
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.catalog.types import (
    EnvoyExtension,
    ExposeConfig,
    MeshGatewayConfig,
    TransparentProxyConfig,
)
from proconsul.domain.catalog.validate import free_form_problem, mode_problems
from proconsul.domain.codec.json_view import object_view
from proconsul.domain.fields import Later, Tag, ToJson
from proconsul.domain.mesh.config_entries.entry import ConfigEntry, ConfigEntryError, unset_if_empty
from proconsul.util.goquote import go_quote as quote
lazy from proconsul.domain.mesh.config_entries.extensions.kinds import extension_problems

PROXY_DEFAULTS = "proxy-defaults"
PROXY_CONFIG_GLOBAL = "global"


class ProxyConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`proxy-defaults`. There is only one, with the name `global`."""

    KIND = PROXY_DEFAULTS
    NEEDS = Capability.NONE

    config: Annotated[dict[str, Any] | None, Tag.KEEP_EMPTY] = None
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
    access_logs: Annotated[
        AccessLogs | UnsetType, Tag.KEEP_EMPTY, Capability.SCHEMA_1_16, ToJson(object_view)
    ] = UNSET
    envoy_extensions: Later[list[EnvoyExtension]] = UNSET

    @override
    def normalize(self) -> Self:
        if self.name not in ("", PROXY_CONFIG_GLOBAL):
            raise ConfigEntryError(f'invalid name ({quote(self.name)}), only "global" is supported')
        return structs.replace(unset_if_empty(super().normalize()), name=PROXY_CONFIG_GLOBAL)

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        yield from mode_problems(self.mode, self.transparent_proxy or None, self.mutual_tls_mode)
        # The configuration may be missing, but must not contain null values
        if self.config and (odd := free_form_problem(self.config, "Config", nulls=False)):
            yield odd.reason
        if self.access_logs:
            yield from self.access_logs.problems()
        if self.envoy_extensions:
            yield from extension_problems(self.envoy_extensions)

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return True

    @override
    def raw_envoy_settings(self) -> Iterator[RawSetting]:
        return raw_settings(self.config, logs=self.access_logs, extensions=self.envoy_extensions)

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        return (("Path", path.path) for path in self.expose.paths or ())

    @override
    def repeated_names(self) -> Iterator[tuple[str, str]]:
        yield from super().repeated_names()
        yield "Mode", self.mesh_gateway.mode


def default_protocol(proxy: ProxyConfigEntry) -> Any:
    """Returns the protocol in proxy defaults, or None. Its key may have any case, and lower case wins."""
    config = proxy.config or {}
    return config.get(max((key for key in config if key.lower() == "protocol"), default="protocol"))
