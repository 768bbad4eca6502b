"""Collects the part of a sidecar's snapshot that leads to a service on another host."""

import asyncio
from copy import replace

from proconsul.domain.catalog.types import NodeService
from proconsul.domain.mesh.device_networks import is_group_address
from proconsul.domain.mesh.device_ports import PORTS_MAX
from proconsul.mesh.envoy.device_ports import DevicePorts
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.external_target import (
    FURTHER_PORTS,
    UDP_PORTS,
    ExternalCredentials,
    ExternalTarget,
)
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.sidecar import SidecarSnapshot
from proconsul.mesh.envoy.tls import knows_port_curve
from proconsul.mesh.external_tls import credentials_of
from proconsul.mesh.proxycfg.destinations import leads_to_admin
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.runtime.workers import compute
from proconsul.util.errors import ConfigError
from proconsul.util.refusal import Refusal

FILES_POLL_S = 2.0
_NOT_CONFIGURED = Refusal("external_tls works only in the configuration files of the proxy's agent")


def with_external_target(
    snapshot: SidecarSnapshot, sidecar: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> SidecarSnapshot | None:
    """Replaces the application by the sidecar's external target, if any. Returns None while it loads.

    If TLS is requested but not possible, the application gets no endpoint.
    """
    proxy = sidecar.proxy
    configured = agent.configured_target(sidecar)
    target = configured or ExternalTarget.from_config(proxy.config, proxy.local_service_port)
    if target is None:
        return snapshot
    host = target.dialled_host
    is_closed = target.is_udp_only or leads_to_admin(agent, inputs, host, target.port)
    port = 0 if is_closed else target.port
    credentials = None
    if target.uses_tls:
        found = inputs.get_local(_credentials, target) if configured else _NOT_CONFIGURED
        if found is None:
            return None
        if isinstance(found, Refusal):
            inputs.leave_out(f"the external service at {target.address}", found.reason)
            port = 0
        else:
            credentials = found
    return replace(
        snapshot,
        application=ClusterEndpoint(host, port, name=target.verified_name),
        application_socket="",
        application_tls=credentials,
        device=target,
        device_ports=_ports(target, sidecar, agent, inputs),
        is_application_down=False,
    )


def _ports(
    target: ExternalTarget, sidecar: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> DevicePorts:
    for key, numbers in ((FURTHER_PORTS, target.further_ports), (UDP_PORTS, target.udp_ports)):
        if not numbers and Settings(sidecar.proxy.config).texts(key):
            remedy = f"give at most {PORTS_MAX} different ports in all, such as 443 or 5900-5903"
            inputs.leave_out(key, remedy)
    if target.udp_ports and is_group_address(target.dialled_host):
        inputs.leave_out(UDP_PORTS, "give the address of one device, and not that of a group")
        target = replace(target, udp_ports=())
    further = target.further_ports
    closed = {port for port in further if leads_to_admin(agent, inputs, target.dialled_host, port)}
    return DevicePorts(target.ports, knows_port_curve(inputs.envoy_version), frozenset(closed))


async def _credentials(query: ProxyQuery, target: ExternalTarget) -> ExternalCredentials | Refusal:
    await asyncio.sleep(0 if query.value is None else FILES_POLL_S)
    try:
        return await compute(credentials_of, target)
    except ConfigError as error:
        return Refusal(str(error))
