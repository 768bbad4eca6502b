"""Describes the instances of one machine from its agent's registrations. There is no I/O here."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

from proconsul.client.models import AgentCheck, AgentService
from proconsul.domain.catalog.types import PASSING, SIDECAR_SUFFIX
from proconsul.domain.enrolment.devices import DECLARED_META, refusal_id
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.util.address import host_port


class InstanceOrigin(StrEnum):
    DECLARED = "declared"
    ADDED = "added"
    REGISTERED = "registered"


class InstanceState(StrEnum):
    SERVED = "served"
    DOWN = "down"
    DRAINED = "drained"
    PROXY_FAILS = "proxy fails"
    NOT_SERVED = "not served"


class ListedInstance(NamedTuple):
    id: str
    name: str
    origin: InstanceOrigin
    address: str
    """The application's or the device's host and ports, or "" if it has none."""
    state: InstanceState
    reason: str


def list_instances(
    services: Mapping[str, AgentService], checks: Iterable[AgentCheck]
) -> Iterator[ListedInstance]:
    """Yields the instances by their IDs. Sidecars count towards their services."""
    failing = defaultdict[str, list[AgentCheck]](list)
    for check in checks:
        if check.status != PASSING and check.type != "alias":
            failing[check.service_id].append(check)
    for service_id, service in sorted(services.items()):
        if service.proxy.destination_service_id in services:
            continue
        sidecar_id = service_id + SIDECAR_SUFFIX
        origin = _origin(service)
        state, reason = _state(failing[service_id], failing[sidecar_id])
        if origin is InstanceOrigin.DECLARED and service_id == refusal_id(service.service):
            state = InstanceState.NOT_SERVED
        address = _address(service, services.get(sidecar_id))
        yield ListedInstance(service_id, service.service, origin, address, state, reason)


def _origin(service: AgentService) -> InstanceOrigin:
    if DECLARED_META.items() <= service.meta.items():
        return InstanceOrigin.DECLARED
    return (
        InstanceOrigin.ADDED
        if MANAGED_BY.items() <= service.meta.items()
        else InstanceOrigin.REGISTERED
    )


def _state(own: list[AgentCheck], of_sidecar: list[AgentCheck]) -> tuple[InstanceState, str]:
    for check in (*own, *of_sidecar):
        if check.type == "maintenance":
            return InstanceState.DRAINED, check.notes
    for state, checks in ((InstanceState.PROXY_FAILS, of_sidecar), (InstanceState.DOWN, own)):
        if checks:
            return state, checks[0].output or "no result yet"
    return InstanceState.SERVED, ""


def _address(service: AgentService, sidecar: AgentService | None) -> str:
    if not service.port:
        return ""
    if sidecar is None:
        return host_port((service.address, service.port))
    proxy = sidecar.proxy
    target = ExternalTarget.from_config(proxy.config, proxy.local_service_port)
    return target.flag_value if target else host_port((proxy.local_service_address, service.port))
