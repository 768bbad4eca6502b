"""Decides who may write raw Envoy configuration. Agents and servers apply the same rule.

Such a setting can run programs (Lua), or read and write files, on the proxy's machine. Adding or changing one
therefore needs `mesh = "write"`. Consul asks only for `service:write`.

The rule also holds for the token of a service in a configuration file, because a registration does not say
where it comes from. Any token may repeat or remove a stored value, and Envoy's own token needs no such
permission.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from typing import Any

from msgspec import UnsetType

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.catalog.types import ConnectProxyConfig, EnvoyExtension
from proconsul.domain.errors import MeshWriteDeniedError

type RawSetting = tuple[str, object]
"""A name and a value."""


def raw_settings(
    *configs: Mapping[str, Any] | None,
    logs: AccessLogs | UnsetType | None = None,
    extensions: list[EnvoyExtension] | UnsetType | None = None,
) -> Iterator[RawSetting]:
    """Yields the escape hatches and bootstrap overrides in any spelling, log settings and extensions."""
    for config in filter(None, configs):
        for key, value in config.items():
            name = str(key).casefold()
            if value and name.startswith("envoy") and "json" in name:
                yield name, value
    if logs:  # a format can quote the environment, and a path can name a script
        texts = {"Path": logs.path, "JSONFormat": logs.json_format, "TextFormat": logs.text_format}
        yield from ((f"AccessLogs.{name}", text) for name, text in texts.items() if text)
    for extension in extensions or ():
        yield "EnvoyExtensions", replace(extension, arguments=extension.arguments or {})


def raw_settings_of(proxy: ConnectProxyConfig) -> Iterator[RawSetting]:
    """Yields the raw settings of a registration and its upstreams."""
    upstreams = (upstream.config for upstream in proxy.upstreams or ())
    return raw_settings(
        proxy.config, *upstreams, logs=proxy.access_logs, extensions=proxy.envoy_extensions
    )


def authorize_raw_settings(
    authorizer: Authorizer, wanted: Iterable[RawSetting], approved: Iterable[RawSetting]
) -> None:
    """Raises `PermissionDeniedError` unless the caller has `mesh:write`, or only repeats approved values."""
    if authorizer.mesh_write() or not (wanted := list(wanted)):
        return
    approved = list(approved)
    for name, value in wanted:
        if (name, value) not in approved:
            raise MeshWriteDeniedError(
                f"to set {name[:64]}, which is raw Envoy configuration. "
                'Use a token with mesh = "write", or remove the setting'
            )
