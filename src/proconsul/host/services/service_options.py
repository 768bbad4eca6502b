"""The options of `services add` that hold for the whole service, and not for one instance.

See docs/design/calls.md.
"""

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import models
from proconsul.domain.enrolment import namesakes
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.namesakes import SEPARATE, SHARED, UNDECIDED_KEY
from proconsul.domain.enrolment.token_claims import ServiceSettings
from proconsul.domain.mesh.config_entries.service_failover import NEAREST
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.host.installed import Installed
from proconsul.host.services.definition import Definition
from proconsul.util.command_errors import UsageError


def requested(
    machine: Installed, service: Definition, protocol: str, choice: str
) -> ServiceSettings:
    """Returns the settings to send. A protocol that is already stored is left out. Raises `ApiError`."""
    if protocol and protocol == _stored_protocol(machine, service.name):
        protocol = ""
    return ServiceSettings(service.name, service.id, protocol, choice)


def check_timeout(machine: Installed, service: Definition, protocol: str) -> None:
    """Raises `UsageError` if the timeout would have no effect. An empty `protocol` is the present one."""
    if not service.timeout_ms:
        return
    if not service.port:
        raise UsageError("-timeout limits a service's responses, so give it to the called service")
    if not speaks_http(machine, service.name, protocol):
        raise UsageError("-timeout applies to HTTP requests, so add -protocol http, http2 or grpc")


def speaks_http(machine: Installed, name: str, protocol: str) -> bool:
    """Returns True for a protocol with requests. An empty `protocol` is the present one."""
    return (protocol or _protocol(machine, name)) in HTTP_PROTOCOLS


def restorable_protocol(machine: Installed, name: str, remembered: str) -> str:
    """Returns a predecessor's protocol, or "" if an entry sets one now. Raises `ApiError`."""
    if not remembered or machine.agent(AgentTokenKind.DNS).config.get("service-defaults", name):
        return ""
    return remembered


def restorable_choice(machine: Installed, name: str, was_separate: bool) -> str:
    """Returns the choice that this datacenter has to repeat after it has lost its instances, or "".

    The present entry decides, because the choice may have changed since. Raises `ApiError`.
    """
    if machine.is_in_branch():
        return ""
    here = machine.config.datacenter
    entry = _failover(machine, name)
    if not (entry or was_separate):
        entry = _failover(machine, "*")
    if entry and not MANAGED_BY.items() <= entry.meta.items():  # An operator has written it.
        return _choice(entry, here)
    if entry and here in entry.datacenters:
        return SHARED
    if was_separate or (entry and here in entry.separate):
        return SEPARATE
    return ""


def are_in_force(machine: Installed, settings: ServiceSettings) -> bool:
    """Returns True once this datacenter has copied the entries from the primary."""
    if settings.protocol and settings.protocol != _stored_protocol(machine, settings.name):
        return False
    if not settings.choice:
        return True
    entry = _failover(machine, settings.name) or _failover(machine, "*")
    return entry is not None and _choice(entry, machine.config.datacenter) == settings.choice


def summary(machine: Installed, settings: ServiceSettings) -> str:
    """Returns a sentence about the effect of the choice."""
    name = settings.name
    here = machine.config.datacenter
    if settings.choice == SEPARATE:
        return f"{name} of {here} is separate. Other datacenters reach it only as {name}.{here}"
    entry = _failover(machine, name) or _failover(machine, "*")
    places = namesakes.listing((entry.datacenters if entry else []) or ["any datacenter"])
    return f"Calls to {name} fail over to its instances in {places}"


def missing_choice(machine: Installed, name: str) -> str | None:
    """Returns a warning if this datacenter has yet to choose for a name. Raises `ApiError`."""
    entry = _failover(machine, name)
    if entry is None:
        return None
    meta = entry.meta
    decided = (*entry.datacenters, *entry.separate)
    here = machine.config.datacenter
    if meta.keys() != {*MANAGED_BY, UNDECIDED_KEY} or here in decided:
        return None
    return namesakes.warning(meta[UNDECIDED_KEY], fails_over=_choice(entry, here) == SHARED)


def _choice(entry: models.ServiceFailoverConfigEntry, here: str) -> str:
    if entry.mode != NEAREST or here in entry.separate:
        return SEPARATE
    return SHARED if here in (entry.datacenters or [here]) else ""


def _protocol(machine: Installed, name: str) -> str:
    chain = machine.agent(AgentTokenKind.DNS).mesh.discovery_chain(name).chain
    return chain.protocol if chain else ""


def _stored_protocol(machine: Installed, name: str) -> str:
    """Returns the protocol in the service's own entry, or "" if it follows the default."""
    entry = machine.agent(AgentTokenKind.DNS).config.get("service-defaults", name)
    return str((entry or {}).get("Protocol") or "")


def _failover(machine: Installed, name: str) -> models.ServiceFailoverConfigEntry | None:
    entry = machine.agent(AgentTokenKind.DNS).config.get("service-failover", name)
    return models.ServiceFailoverConfigEntry.from_raw(entry) if entry else None
