"""The parts of a service definition that lead to another host, for added and for declared devices."""

from typing import Any

from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.util.address import Address, host_port

NO_PLAIN_ADDRESS = "needs-tls.invalid."
"""The `local_service_address` of a target with TLS, or without TCP. It never resolves, so that a proxy that
ignores these settings sends nothing."""


def proxy_of(target: ExternalTarget) -> dict[str, Any]:
    """Returns the fields for the sidecar's `proxy`."""
    address = NO_PLAIN_ADDRESS if target.uses_tls or target.is_udp_only else target.dialled_host
    return {"local_service_address": address, "config": target.as_config()}


def probe_of(target: ExternalTarget, check_path: str) -> dict[str, Any]:
    """Returns the fields for the service's `check`. Without a path, it only connects."""
    address = target.dialled_address
    if not check_path:
        return {"tcp": address} | ({"tcp_use_tls": True} if target.uses_tls else {})
    header = {"header": {"Host": [target.authority]}} if target.authority != address else {}
    return {"http": f"{target.scheme}://{address}{check_path}", **header}


def sidecar_checks(service_id: str, listener: Address) -> list[dict[str, Any]]:
    """Returns the sidecar's `checks`. The default ones would look for it at the application's address."""
    return [
        {"name": "Connect Sidecar Listening", "tcp": host_port(listener), "interval": "10s"},
        {"name": f"Connect Sidecar Aliasing {service_id}", "alias_service": service_id},
    ]
