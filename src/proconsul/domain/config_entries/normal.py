"""The normal form of config entries: `Normalize` of `agent/structs/config_entry*.go`."""

from __future__ import annotations

import math
import struct

from msgspec.structs import replace

from proconsul.domain.config_entries import kinds as c
from proconsul.domain.config_entries.forms import ConfigEntryError
from proconsul.domain.intention_permissions import SOURCE_CONSUL, IntentionPermission, precedence_of
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote

_WEIGHT_HUGE = 1e30


def normalize(entry: c.ConfigEntry) -> c.ConfigEntry:
    """Returns the entry with its kind, its defaults, and the correct case of letters.

    Raises `ConfigEntryError` for proxy defaults with a wrong name.
    """
    kind = c.kind_of(entry)
    match entry:
        case c.ServiceConfigEntry():
            return replace(entry, kind=kind, protocol=go_lower(entry.protocol))
        case c.ProxyConfigEntry():
            return replace(entry, kind=kind, name=proxy_defaults_name(entry.name))
        case c.ServiceRouterConfigEntry():
            routes = [_normal_route(route) for route in entry.routes or ()]
            return replace(entry, kind=kind, routes=routes if entry.routes else entry.routes)
        case c.ServiceSplitterConfigEntry():
            splits = [replace(s, weight=normal_weight(s.weight)) for s in entry.splits or ()]
            return replace(entry, kind=kind, splits=splits if entry.splits else entry.splits)
        case c.IngressGatewayConfigEntry():
            listeners = [
                replace(listener, protocol=go_lower(listener.protocol or "tcp"))
                for listener in entry.listeners or ()
            ]
            return replace(
                entry, kind=kind, listeners=listeners if entry.listeners else entry.listeners
            )
        case c.ServiceIntentionsConfigEntry():
            sources = [_normal_source(source, entry.name) for source in entry.sources or ()]
            return replace(
                entry,
                kind=kind,
                sources=sorted(sources, key=lambda source: -source.precedence),
                namespace=_unless_default(entry.namespace),
                partition=_unless_default(entry.partition),
            )
        case _:
            return replace(entry, kind=kind)


def proxy_defaults_name(name: str) -> str:
    """Returns `global`, which is also the default. Raises `ConfigEntryError` for any other name."""
    if name not in ("", c.PROXY_CONFIG_GLOBAL):
        raise ConfigEntryError(f'invalid name ({go_quote(name)}), only "global" is supported')
    return c.PROXY_CONFIG_GLOBAL


def _unless_default(name: str) -> str:
    return "" if name == c.DEFAULT_NAMESPACE else name


def _normal_source(source: c.SourceIntention, destination: str) -> c.SourceIntention:
    namespace = c.DEFAULT_NAMESPACE
    return replace(
        source,
        permissions=list(map(_normal_permission, source.permissions or ())) or None,
        precedence=precedence_of((namespace, source.name), (namespace, destination)),
        type=source.type or SOURCE_CONSUL,
        legacy_id="",
        legacy_create_time=None,
        legacy_update_time=None,
        namespace=_unless_default(source.namespace),
        partition=_unless_default(source.partition),
    )


def _normal_permission(permission: IntentionPermission) -> IntentionPermission:
    http = permission.http
    if http is None or not http.methods:
        return permission
    return replace(permission, http=replace(http, methods=list(map(str.upper, http.methods))))


def _normal_route(route: c.ServiceRoute) -> c.ServiceRoute:
    """Normalises a route. As in Consul, the namespace is added only to routes that match methods."""
    http = route.match.http if route.match is not None else None
    if route.match is None or http is None or not http.methods:
        return route
    http = replace(http, methods=[method.upper() for method in http.methods])
    destination = route.destination
    if destination is not None and not destination.namespace:
        destination = replace(destination, namespace=c.DEFAULT_NAMESPACE)
    return replace(route, match=replace(route.match, http=http), destination=destination)


def normal_weight(weight: float) -> float:
    """Rounds a weight to 0.01 percent."""
    return scaled_weight(weight) / 100


def scaled_weight(weight: float) -> int:
    """Returns hundredths of a percent. Halves are rounded away from zero, as in Go's `math.Round`."""
    scaled = float32(float32(weight) * 100)
    return int(math.copysign(math.floor(abs(scaled) + 0.5), scaled))


def float32(value: float) -> float:
    """Converts to Go's float32. Values outside of its range stay above 100 and are therefore invalid."""
    try:
        (found,) = struct.unpack("<f", struct.pack("<f", value))
    except OverflowError:
        return math.copysign(_WEIGHT_HUGE, value)
    return float(found) if math.isfinite(found) else _WEIGHT_HUGE
