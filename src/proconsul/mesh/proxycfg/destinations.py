"""Keeps proxies from forwarding to the parts of their own machine that only local programs should reach.

A service's token chooses the addresses of its instances, on any node of the catalog. The rule is therefore
applied by the agent of the proxy, which knows its own machine, and not when an instance is registered. For
gateways the agent also resolves host names, because Envoy would accept any address that DNS returns.

A service in a configuration file of the gateway's agent is exempt. Without `agent_ca.enabled`, so is one that
is registered by that agent's API. An agent that advertises a loopback address has its datacenter on one
machine, so its gateways may forward to loopback addresses.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import replace
from functools import cached_property, partial

from proconsul.domain.catalog.types import API_GATEWAY, INGRESS_GATEWAY, NodeService, connect_target
from proconsul.mesh.admin_ports import REFUSAL, AdminPorts
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.registrations import binds_of, is_dns_logical
from proconsul.mesh.proxycfg.environment import ProtectedMachine, ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import WAIT_NS, ProxyQuery
from proconsul.net.local_addresses import IpAddress, is_routable, parse_ip
from proconsul.net.outbound import addresses_of
from proconsul.util.address import HOST_CHARS_MAX, host_port, is_ip, is_resolvable
from proconsul.util.gocase import go_lower

REFRESH_S = 5.0
"""How often a host name is resolved, and a probe without a result is repeated."""
PROBE_TIMEOUT_S = 2.0
FIRST_LOOKUP_S = 3.0
"""How long the first configuration of a gateway waits for a host name."""
GATEWAYS = ""
BRANCH_GATEWAYS = "a branch's gateway"
_PURPOSES = {GATEWAYS: "gateway", BRANCH_GATEWAYS: "branch"}
_UNROUTED = (
    "a gateway does not forward to loopback or link-local addresses, so register a routable one, or"
    " define the service in the configuration of the gateway's agent"
)

type Endpoints = tuple[ClusterEndpoint, ...]
type DestinationFilter = Callable[[str, Endpoints], Endpoints]
"""It takes the name of a service and its endpoints, or `GATEWAYS` and those of mesh gateways."""


def leads_to_admin(agent: ProxyEnvironment, inputs: ProxyInputs, host: str, port: int) -> bool:
    """Returns True, and notes it for the log, if an Envoy's admin interface is at the address."""
    if agent.protected is None or (ports := agent.protected.admin_ports) is None:
        return False
    if port in (inputs.get_local(_candidates, ports) or ()) and inputs.get(
        _is_admin, ports, host, port
    ):
        inputs.leave_out(f"the address {host_port((host, port))}", REFUSAL)
        return True
    return False


def destination_filter(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> DestinationFilter:
    """Returns a function for one snapshot of a gateway, which reduces endpoints to the permitted ones."""
    if agent.protected is None:
        return keep_all
    return _Destinations(gateway, agent, agent.protected, inputs).permitted


def guarded_ports(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> frozenset[int] | None:
    """Returns the ports for `is_plain`, or None if the gateway's filter keeps all endpoints."""
    return _Destinations(gateway, agent, agent.protected, inputs).ports if agent.protected else None


def is_plain(guarded: frozenset[int], endpoint: ClusterEndpoint) -> bool:
    """Returns True if the filter keeps an endpoint without a lookup or a probe."""
    host = endpoint.host
    return endpoint.port not in guarded and len(host) <= HOST_CHARS_MAX and is_routable(host)


def keep_all(_service: str, endpoints: Endpoints) -> Endpoints:
    """The filter of sidecars, and of clusters in which everybody may change the gateways anyway."""
    return endpoints


class _Destinations:
    def __init__(
        self,
        gateway: NodeService,
        agent: ProxyEnvironment,
        machine: ProtectedMachine,
        inputs: ProxyInputs,
    ) -> None:
        self._agent = agent
        self._machine = machine
        self._inputs = inputs
        self._addresses_max = 1 if is_dns_logical(gateway) else None
        # A call to the gateway's own listener would loop. These kinds have their ports in config entries.
        binds = () if gateway.kind in (API_GATEWAY, INGRESS_GATEWAY) else binds_of(gateway)
        listeners = (*machine.listeners, *((bind.host, bind.port) for bind in binds))
        self._listeners = [(ip, port) for host, port in listeners if (ip := parse_ip(host))]
        admin = machine.admin_ports
        self._admin_ports = (inputs.get_local(_candidates, admin) if admin else None) or frozenset()
        self.ports = self._admin_ports | {port for _, port in listeners}
        self._is_plain = partial(is_plain, self.ports)

    def permitted(self, service: str, endpoints: Endpoints) -> Endpoints:
        if all(map(self._is_plain, endpoints)):
            return endpoints
        # Slow names of services or branches must not delay those by which full members reach each other.
        resolved = self._resolve(endpoints, _PURPOSES.get(service, "instance"))
        return tuple(row for row in resolved if self._permits(service, row))

    def _resolve(
        self, endpoints: Iterable[ClusterEndpoint], purpose: str
    ) -> Iterator[ClusterEndpoint]:
        for endpoint in endpoints:
            if is_ip(name := endpoint.host):
                yield endpoint
            elif is_resolvable(name):
                found = self._inputs.get_section(f"the {purpose} {name}", _addresses, name, purpose)
                if found == ():
                    self._inputs.leave_out(f"the host {name!r}", "this agent cannot resolve it")
                for address in (found or ())[: self._addresses_max]:
                    yield replace(endpoint, host=address, name=name)

    def _permits(self, service: str, endpoint: ClusterEndpoint) -> bool:
        host = endpoint.host
        port = endpoint.port
        if self._is_plain(endpoint):
            return True
        if (ip := parse_ip(host)) is None:
            return False
        part = f"the address {host_port((str(ip), port))} of {service or 'a mesh gateway'}"
        if not (is_routable(str(ip)) or self._is_exempt(service, endpoint, ip)):
            self._inputs.leave_out(part, _UNROUTED)
            return False
        bound = [address for address, bound_port in self._listeners if bound_port == port]
        if any(
            address == ip or (address.is_unspecified and self._machine.has_address(ip))
            for address in bound
        ):
            self._inputs.leave_out(part, "the gateway or its agent listens there")
            return False
        if port not in self._admin_ports or not self._machine.has_address(ip):
            return True
        with self._inputs.section(part) as section:
            section.value = not leads_to_admin(self._agent, self._inputs, host, port)
        return bool(section.value)

    def _is_exempt(self, service: str, endpoint: ClusterEndpoint, ip: IpAddress) -> bool:
        """An agent that advertises a loopback address has its whole datacenter on this machine."""
        advertised = parse_ip(self._agent.address)
        if ip.is_loopback and advertised is not None and advertised.is_loopback:
            return True
        instance = (go_lower(service), endpoint.name or endpoint.host, endpoint.port)
        return not ip.is_unspecified and instance in self._trusted

    @cached_property
    def _trusted(self) -> set[tuple[str, str, int]]:
        return {
            (connect_target(row) or go_lower(row.service), row.address, row.port)
            for row in self._machine.trusted_services()
        }


async def _addresses(query: ProxyQuery, name: str, purpose: str) -> tuple[str, ...]:
    """Returns the addresses of a host, or the last ones while DNS fails. As in Envoy, IPv4 is preferred."""
    query.make_optional(FIRST_LOOKUP_S)
    await asyncio.sleep(0 if query.value is None else REFRESH_S)
    try:
        found = sorted(set(await addresses_of(name, purpose)))
    except OSError, ValueError:
        return query.value or ()
    return tuple([address for address in found if ":" not in address] or found)


async def _candidates(query: ProxyQuery, ports: AdminPorts) -> frozenset[int]:
    if query.value == ports.candidates:
        await ports.envoy_connected.wait(WAIT_NS / 1e9)
    return ports.candidates


async def _is_admin(query: ProxyQuery, ports: AdminPorts, host: str, port: int) -> bool:
    """Without a response the last result stands, so that a restart of Envoy opens nothing."""
    if query.value is not None and query.index in (0, ports.version):
        await ports.envoy_connected.wait(WAIT_NS / 1e9 if query.index else REFRESH_S)
    found = None
    version = ports.version
    with suppress(TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            found = await ports.leads_to_admin(host, port)
    query.index = version if found is False else 0  # an application is not polled
    return bool(query.value) if found is None else found
