"""Finds the registration of the proxy that `connect envoy` or `connect proxy` is to run.

Another program may register the proxy after the command has started, so the functions wait for it.
"""

from proconsul.client import ApiError, Client, calls
from proconsul.client.call import required
from proconsul.client.models import AgentService
from proconsul.client.startup_retry import StartupRetry
from proconsul.util.command_errors import CommandError

SIDECAR_KIND = "connect-proxy"


def sidecar_id(client: Client, retry: StartupRetry, service_id: str) -> str:
    """Returns the ID of the only proxy of a service instance. Raises `CommandError`."""

    def sidecars() -> list[str]:
        return sorted(
            proxy.id
            for proxy in _of_kind(client, SIDECAR_KIND)
            if proxy.proxy.destination_service_id.lower() == service_id.lower()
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


def only_gateway(client: Client, retry: StartupRetry, kind: str) -> AgentService:
    """Returns the only gateway of this kind on the agent. Raises `CommandError`."""
    found = retry.until(lambda: _of_kind(client, kind), f"a {kind} service on this agent")
    if len(found) != 1:
        raise CommandError(
            f"{len(found)} {kind} services are registered with this agent: name one by"
            " -proxy-id, or register one by -register"
        )
    return found[0]


def catalog_registration(client: Client, node: str, proxy_id: str) -> AgentService:
    """Returns a service in the catalog with what config entries add to it. Raises `CommandError`."""
    listed = client.catalog.node_services(node, merge_central_config=True)
    for service in listed.services:
        if listed.node and service.id == proxy_id:
            found = AgentService.from_raw(service.raw)
            found.datacenter = listed.node.datacenter
            return found
    raise CommandError(
        f"The catalog has no {proxy_id} on the node {node}: register it, or use a token that may read both"
    )


def registration(client: Client, retry: StartupRetry, proxy_id: str) -> AgentService:
    """Returns a proxy or gateway with what config entries add to it. Raises `CommandError`."""
    call = required(calls.agent.service(proxy_id))
    service: AgentService | None = None
    while service is None:
        try:
            service = retry.call(lambda: client.execute(call))
        except ApiError as error:
            missing = f"{proxy_id} to be registered with this agent"
            if error.status != 404 or not retry.wait_for(missing):
                raise
    if not service.kind:
        raise CommandError(
            f"service is not a Connect proxy or gateway: use -sidecar-for {proxy_id}"
        )
    return service


def _of_kind(client: Client, kind: str) -> list[AgentService]:
    services = client.agent.services()
    return [service for service in services.values() if service.kind == kind]
