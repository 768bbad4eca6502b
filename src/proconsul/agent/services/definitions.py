"""What follows from the definition of a service or check: its rows in the catalog, and how its checks run."""

import ipaddress
from copy import replace
from typing import NamedTuple

from proconsul.agent.capacity import Claim, check_claim, repeated_bytes, service_claim
from proconsul.agent.checks.probes import CheckSpec
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.catalog.bounds import long_check_id
from proconsul.domain.catalog.definitions import CheckType, DefinitionError, ServiceDefinition
from proconsul.domain.catalog.types import (
    CRITICAL,
    HealthCheck,
    NodeService,
    ServiceAddress,
    Weights,
)
from proconsul.util.address import excess_in_target

CHECKS_BYTES_MAX = 4 << 20
"""The limit for all checks of one service, each of which repeats the service's ID, name and tags."""
_SECOND_NS = 1_000_000_000


class Defined(NamedTuple):
    """The service and the checks that one definition describes."""

    service: NodeService
    checks: dict[str, tuple[HealthCheck, CheckType]]
    """Its checks by ID, each with the way it is run."""
    token: str
    claims: list[Claim]
    """The capacity that the service and its checks need."""


def defined_by(definition: ServiceDefinition, settings: RuntimeConfig, *, local: bool) -> Defined:
    """Returns the service and its checks. Raises `DefinitionError` if one of the checks may not run.

    `local` is True if the definition comes from the configuration and not over HTTP.
    """
    service = with_defaults(definition.service)
    token = definition.token
    checks = {}
    claims = [service_claim(service, token)]
    for check_id, how in zip(check_ids(definition), definition.checks, strict=True):
        require_runnable(how, settings, local=local)
        check = service_check(settings.identity.node_name, service, check_id, how)
        checks[check_id] = check, how
        claims.append(check_claim(check, how, token, service))
    return Defined(service, checks, token, claims)


def service_id_of(definition: ServiceDefinition) -> str:
    """The ID that the service gets: without one of its own it is the name."""
    return definition.service.id or definition.service.service


def with_defaults(service: NodeService) -> NodeService:
    """The service with its ID, port, weights of 1, and tagged addresses if its address is an IP address."""
    service = service.with_default_port()  # the files of Consul's data directory lack it
    tagged = dict(service.tagged_addresses or {})
    try:
        version: int = ipaddress.ip_address(service.address).version
    except ValueError:
        version = 0
    if version:
        own = ServiceAddress(service.address, service.port)
        tagged.setdefault(f"lan_ipv{version}", own)
        tagged.setdefault(f"wan_ipv{version}", own)
    return replace(
        service,
        id=service.id or service.service,
        tagged_addresses=tagged,
        weights=service.weights or Weights(1, 1),
    )


def check_ids(definition: ServiceDefinition) -> list[str]:
    """The IDs of a service's checks."""
    types = definition.checks
    default = f"service:{service_id_of(definition)}"
    return [
        check.check_id or (f"{default}:{number}" if len(types) > 1 else default)
        for number, check in enumerate(types, 1)
    ]


def service_check(
    node: str, service: NodeService, check_id: str, check_type: CheckType
) -> HealthCheck:
    """A check of a service before its first result."""
    return HealthCheck(
        node=node,
        check_id=check_id,
        name=check_type.name or f"Service '{service.service}' check",
        status=check_type.status or CRITICAL,
        notes=check_type.notes,
        service_id=service.id,
        service_name=service.service,
        service_tags=service.tags,
        type=check_type.kind,
    )


def require_runnable(check: CheckType, settings: RuntimeConfig, *, local: bool) -> None:
    """Raises `DefinitionError` for a check that makes no sense, and for a script that is not allowed.

    `local` is True if the definition comes from the configuration and not over HTTP.
    """
    try:
        check.validate()
    except DefinitionError as error:
        raise DefinitionError(f"Check is not valid: {error}") from None
    for target in (
        check.http,
        check.tcp,
        check.udp,
        check.grpc,
        check.h2ping,
        check.tls_server_name,
    ):
        if target and (problem := excess_in_target(target)):
            raise DefinitionError(f"Check is not valid: its URL or address is refused: {problem}")
    if not check.script_args:
        return
    if local and not settings.checks.enable_local_script_checks:
        raise DefinitionError(
            "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or "
            "'enable_local_script_checks' to true"
        )
    if not local and not settings.checks.enable_script_checks:
        raise DefinitionError(
            "Scripts are disabled on this agent from remote calls; to enable, configure "
            "'enable_script_checks' to true"
        )


def require_short_id(check_id: str) -> None:
    """Raises `DefinitionError` for an ID that the catalog would refuse."""
    if problem := long_check_id(check_id):
        raise DefinitionError(problem.reason)


def require_capacity(service: NodeService, checks: int, token: str) -> None:
    """Raises `DefinitionError` if this number of checks of the service would be too large together."""
    each = repeated_bytes(service) + len(token)
    if checks * each > CHECKS_BYTES_MAX:
        raise DefinitionError(
            f"each check repeats the ID, the name and the tags of its service: {checks} checks of {each}"
            f" bytes exceed {CHECKS_BYTES_MAX} bytes; use fewer checks or shorter tags"
        )


def check_spec(
    check_id: str, how: CheckType, token: str, settings: RuntimeConfig, *, local: bool
) -> CheckSpec:
    """The check within the limits that the settings have for its output and its deregistration."""
    output_max = settings.checks.output_max_size
    if how.output_max_size > 0:
        output_max = min(output_max, how.output_max_size)
    deregister_after_s = how.deregister_critical_service_after_ns / _SECOND_NS
    if deregister_after_s:
        deregister_after_s = max(deregister_after_s, settings.checks.deregister_interval_min_s)
    return CheckSpec(
        check_id=check_id,
        how=how,
        token=token,
        output_max=output_max,
        deregister_after_s=deregister_after_s,
        is_configured=local,
    )
