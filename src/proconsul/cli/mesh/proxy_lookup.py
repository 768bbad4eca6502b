"""Finds the registration of the proxy that `connect envoy` or `connect proxy` is to run.

Another program may register the proxy after the command has started, so the functions wait for it.
"""

from __future__ import annotations

import os
from typing import Any

from proconsul.cli.startup_retry import StartupRetry
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Flag, string_flag
from proconsul.util.command_errors import CommandError

SIDECAR_KIND = "connect-proxy"


def proxy_flags() -> tuple[Flag, Flag]:
    """Returns the flags that name a registered proxy. Their defaults are in the environment."""
    return (
        string_flag(
            "proxy-id",
            "The proxy's ID on the local agent. Also set by CONNECT_PROXY_ID.",
            os.environ.get("CONNECT_PROXY_ID", ""),
        ),
        string_flag(
            "sidecar-for",
            "The ID of a service on the local agent, for which exactly one proxy is registered."
            " Also set by CONNECT_SIDECAR_FOR.",
            os.environ.get("CONNECT_SIDECAR_FOR", ""),
        ),
    )


def sidecar_id(agent: Client, retry: StartupRetry, service_id: str) -> str:
    """Returns the ID of the only proxy of a service instance. Raises `CommandError`."""

    def sidecars() -> list[str]:
        return sorted(
            proxy["ID"]
            for proxy in _of_kind(agent, SIDECAR_KIND)
            if proxy["Proxy"].get("DestinationServiceID", "").lower() == service_id.lower()
        )

    found = retry.until(sidecars, f"a sidecar for {service_id} that the token may read")
    if not found:
        raise CommandError(
            f"No sidecar proxy registered for {service_id}: add connect.sidecar_service to its"
            " definition"
        )
    if len(found) > 1:
        raise CommandError(
            f"More than one sidecar proxy registered for {service_id}.\n"
            f"    Start proxy with -proxy-id and one of the following IDs: {', '.join(found)}"
        )
    return found[0]


def only_gateway(agent: Client, retry: StartupRetry, kind: str) -> dict[str, Any]:
    """Returns the only gateway of this kind on the agent. Raises `CommandError`."""
    found = retry.until(lambda: _of_kind(agent, kind), f"a {kind} service on this agent")
    if len(found) != 1:
        raise CommandError(
            f"{len(found)} {kind} services are registered with this agent: name one by"
            " -proxy-id, or register one by -register"
        )
    return found[0]


def catalog_registration(agent: Client, node: str, proxy_id: str) -> dict[str, Any]:
    """Returns a service in the catalog with what config entries add to it. Raises `CommandError`."""
    listed = agent.get(f"/v1/catalog/node-services/{node}", {"merge-central-config": "true"}) or {}
    for service in listed.get("Services") or ():
        if service["ID"] == proxy_id:
            return {"Kind": "", "Datacenter": listed["Node"]["Datacenter"], **service}
    raise CommandError(
        f"The catalog has no {proxy_id} on the node {node}: register it, or use a token that may read both"
    )


def registration(agent: Client, retry: StartupRetry, proxy_id: str) -> dict[str, Any]:
    """Returns a proxy or gateway with what config entries add to it. Raises `CommandError`."""
    path = f"/v1/agent/service/{proxy_id}"
    service: dict[str, Any] | None = None
    while service is None:
        try:
            service = retry.call(lambda: agent.get(path)) or {}
        except ApiError as error:
            missing = f"{proxy_id} to be registered with this agent"
            if error.status != 404 or not retry.wait_for(missing):
                raise
    if not service.get("Kind"):
        raise CommandError(
            f"service is not a Connect proxy or gateway: use -sidecar-for {proxy_id}"
        )
    return service


def _of_kind(agent: Client, kind: str) -> list[dict[str, Any]]:
    services = agent.get("/v1/agent/services") or {}
    return [service for service in services.values() if service.get("Kind") == kind]
