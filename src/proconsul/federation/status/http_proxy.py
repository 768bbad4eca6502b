"""Names the site's HTTP proxy as the cause when it cuts the routes to other datacenters.

Behind our own gateway, all of the proxy's faults look like a silent remote gateway. So the server asks the
proxy itself, beside the other probes.
"""

import asyncio
from collections.abc import Sequence
from copy import replace

from proconsul.domain.diagnosis.findings import Component, FaultPlace
from proconsul.domain.federation.gateway_banner import BANNER_NODE
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.status.failures import Failure
from proconsul.federation.status.probe import GATEWAYS_MAX, PROBE_S
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute, ProbeFinding
from proconsul.federation.status.proxy_causes import PROXY_CAUSES
from proconsul.federation.status.vantage import Vantage
from proconsul.federation.transport.locator import GatewaySource
from proconsul.net.gateway_probes import responding_gateways
from proconsul.net.http_proxy import ProxyError
from proconsul.rpc.dialer import DialStage


async def proxy_failure(server: Vantage, deadline: float) -> Failure | None:
    """Returns the fault of the proxy, if that leads to none of the gateways towards the primary."""
    if not (server.egress.read_proxy and server.locator):
        return None
    known = server.locator.known(server.primary_datacenter)
    # A configured address that still passes would hide that the gateway's present ones are forbidden.
    present = [row.address for row in known if row.source is GatewaySource.REPLICATED]
    configured = [row.address for row in known if row.source is GatewaySource.CONFIGURED]
    name = server_name(server.primary_datacenter, server.domain, BANNER_NODE)
    until = min(deadline, asyncio.get_running_loop().time() + PROBE_S)
    try:
        with server.egress.refusals.attempt(proxy := server.egress.read_proxy()):
            await responding_gateways((present or configured)[:GATEWAYS_MAX], name, until, proxy)
    except ProxyError as error:
        if cause := PROXY_CAUSES.get(error.fault):
            fault = FaultPlace(Component.GATEWAY, server.datacenter)
            return Failure.at(DialStage.DIAL, cause, str(error), fault=fault)
    return None


def with_proxy_failure(probed: Sequence[ProbedRoute], failure: Failure) -> list[ProbedRoute]:
    """Returns the routes with `failure` in place of the failed probes of other datacenters."""

    def blamed(row: ProbeFinding) -> ProbeFinding:
        is_probe = row.found_by.is_member or row.found_by is FoundBy.REMOTE_GATEWAY
        if not (is_probe or row.stops_calls):
            return row
        return failure.describe(row).with_fault(failure.fault)

    return [
        route if route.local else replace(route, findings=tuple(map(blamed, route.findings)))
        for route in probed
    ]
