"""Says which calls an extension concerns, and whether they may go on without it.

This works for invalid arguments, too, because a proxy has to know what to deny.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct, UnsetType

from proconsul.domain.catalog.types import API_GATEWAY, CONNECT_PROXY, EnvoyExtension

LUA = "builtin/lua"
EXT_AUTHZ = "builtin/ext-authz"
WASM = "builtin/wasm"
PROPERTY_OVERRIDE = "builtin/property-override"
OTEL_LOGGING = "builtin/otel-access-logging"
FILTERS = (LUA, EXT_AUTHZ, WASM)
"""These extensions can reject calls."""

INBOUND = "inbound"
OUTBOUND = "outbound"
HTTP = "http"
TCP = "tcp"
WITHHELD_ARGUMENT = "withheld-from-branch"


class ExtensionScope(Struct, frozen=True):
    """Where an extension applies. Unreadable values count as the inbound calls of sidecars."""

    proxy_type: str
    direction: str
    """All listeners of an API gateway are `INBOUND`."""
    protocol: str
    """`HTTP` or `TCP`: the calls of which a filter sees the most."""
    skips_other_protocol: bool
    is_mandatory: bool
    """True if calls are denied when it cannot be applied."""
    is_guard: bool
    """True for a mandatory filter that decides about access. No connection may bypass it."""


def scope_of(name: str, is_required: bool, arguments: Mapping[str, Any] | None) -> ExtensionScope:
    """Returns the scope for these fields of an extension. It never raises."""
    given = {str(key).lower().replace("_", ""): value for key, value in (arguments or {}).items()}
    is_gateway = given.get("proxytype") == API_GATEWAY
    listener = given.get("listener") or given.get("listenertype")
    is_inbound = is_gateway or listener != OUTBOUND
    return ExtensionScope(
        proxy_type=API_GATEWAY if is_gateway else CONNECT_PROXY,
        direction=INBOUND if is_inbound else OUTBOUND,
        protocol=TCP if name == WASM and given.get("protocol") == TCP else HTTP,
        skips_other_protocol=name in (LUA, WASM),
        is_mandatory=is_required or name == EXT_AUTHZ,
        is_guard=name == EXT_AUTHZ or (is_required and is_inbound and name in FILTERS),
    )


def inbound_guards(extensions: Iterable[Any] | UnsetType | None) -> list[ExtensionScope]:
    """Returns the guards for calls to a sidecar's service. It takes structs, or the client's models."""
    scopes = (scope_of(row.name, row.required, row.arguments) for row in extensions or ())
    return [
        scope
        for scope in scopes
        if scope.is_guard and (scope.proxy_type, scope.direction) == (CONNECT_PROXY, INBOUND)
    ]


def has_gateway_authorizer(extensions: Iterable[EnvoyExtension]) -> bool:
    """Returns True if one of the extensions is an external authorizer for API gateways."""
    return any(
        scope_of(row.name, row.required, row.arguments).proxy_type == API_GATEWAY
        for row in extensions
        if row.name == EXT_AUTHZ
    )


def placeholders(extensions: Iterable[EnvoyExtension]) -> list[EnvoyExtension]:
    """Returns copies of the mandatory extensions that have only their scopes, and so deny those calls."""
    copies = []
    for row in extensions:
        scope = scope_of(row.name, row.required, row.arguments)
        arguments = {
            "ProxyType": scope.proxy_type,
            "ListenerType": scope.direction,
            "Protocol": scope.protocol,
            WITHHELD_ARGUMENT: True,
        }
        if scope.is_mandatory:
            copies.append(EnvoyExtension(row.name, row.required, arguments))
    return copies
