"""What config entries say about services: which ones they name, and which protocol these have.

Permissions to read and write entries depend on the services as well.
"""

from __future__ import annotations

from typing import Any

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.config_entries import kinds as c
from proconsul.util.gocase import go_lower


def can_read(entry: c.ConfigEntry, authorizer: Authorizer) -> bool:
    """Everybody may read proxy defaults. Other entries need permission for their service or intentions."""
    if isinstance(entry, c.ServiceIntentionsConfigEntry):
        return authorizer.intention_read(entry.name)
    return isinstance(entry, c.ProxyConfigEntry) or authorizer.service_read(entry.name)


def can_write(entry: c.ConfigEntry, authorizer: Authorizer) -> bool:
    """Returns True if the token may write an entry.

    It needs permission to write the entry's service, and to read services to which the entry leads. Gateways
    and proxy defaults need `mesh = "write"`, and intentions `intentions = "write"` for their destination.
    """
    match entry:
        case (
            c.ProxyConfigEntry() | c.IngressGatewayConfigEntry() | c.TerminatingGatewayConfigEntry()
        ):
            return authorizer.mesh_write()
        case c.ServiceIntentionsConfigEntry():
            return authorizer.intention_write(entry.name)
        case c.ServiceConfigEntry():
            return authorizer.service_write(entry.name)
        case _:
            others = related_services(entry) - {entry.name}
            return authorizer.service_write(entry.name) and all(
                map(authorizer.service_read, others)
            )


def related_services(entry: c.ConfigEntry) -> set[str]:
    """Returns the services that are named in an entry of a discovery chain, or in an ingress gateway."""
    match entry:
        case c.ServiceRouterConfigEntry():
            destinations = (route.destination for route in entry.routes or ())
            named = {one.service or entry.name for one in destinations if one is not None}
            return named | {entry.name}
        case c.ServiceSplitterConfigEntry():
            return {split.service or entry.name for split in entry.splits or ()} - {entry.name}
        case c.ServiceResolverConfigEntry():
            found = {to.service or entry.name for to in (entry.failover or {}).values()}
            if entry.redirect is not None:
                found.add(entry.redirect.service or entry.name)
            return found - {entry.name}
        case c.IngressGatewayConfigEntry():
            services = (s for one in entry.listeners or () for s in one.services or ())
            return {service.name for service in services} - {c.WILDCARD}
        case _:
            return set()


def protocol_of(defaults: c.ServiceConfigEntry | None, proxy: c.ProxyConfigEntry | None) -> str:
    """Returns a service's protocol: that of its own defaults or, if it has none, that of all proxies."""
    if defaults is not None:
        return go_lower(defaults.protocol) or "tcp"
    return go_lower(_weak_text(default_protocol(proxy) if proxy is not None else None)) or "tcp"


def default_protocol(proxy: c.ProxyConfigEntry) -> Any:
    """Returns the protocol in proxy defaults, or None. Its key may have any case, and lower case wins."""
    config = proxy.config or {}
    return config.get(max((key for key in config if key.lower() == "protocol"), default="protocol"))


def _weak_text(value: Any) -> str:
    """Converts a scalar in a free-form configuration to text."""
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, str):
        return value
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value) if isinstance(value, int | float) else ""
