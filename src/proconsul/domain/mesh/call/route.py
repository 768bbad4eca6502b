"""Decides which way a call takes."""

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.discovery_chain.types import (
    DiscoveryTarget,
)


def gateway_mode_entries(service: str) -> tuple[tuple[str, str], ...]:
    """Returns kind and name of the entries that may set the gateway mode for a service. The first wins."""
    return (kinds.SERVICE_DEFAULTS, service), (kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL)


def gateway_mode_of(entry: kinds.ConfigEntry | None) -> str:
    """Returns the mesh gateway mode that a config entry sets, or ""."""
    if isinstance(entry, kinds.ServiceConfigEntry | kinds.ProxyConfigEntry):
        return entry.mesh_gateway.mode
    return ""


def first_gateways(target: DiscoveryTarget, datacenter: str) -> str:
    """Returns the datacenter whose mesh gateways a caller in `datacenter` dials, or "" if it uses none."""
    if target.datacenter == datacenter:
        return ""
    return {"local": datacenter, "remote": target.datacenter}.get(target.mesh_gateway.mode, "")
