"""Checks whether the catalog will accept a service definition, before an agent registers it.

Definitions come from HTTP and from configuration files. Without this check, the agent would repeat a
registration for ever.
"""

from collections.abc import Sequence

from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.addresses import service_address_problem
from proconsul.domain.catalog.bounds import excess_in_service
from proconsul.domain.catalog.definitions import (
    CheckType,
    DefinitionError,
    ServiceDefinition,
    is_any_address,
    multierror,
    validate_status,
)
from proconsul.domain.catalog.validate import check_service, check_service_meta, check_weights
from proconsul.domain.golang.parse import GoDecodeError
from proconsul.util.refusal import Refusal


def service_problem(definition: ServiceDefinition) -> Refusal | None:
    """Returns the first error with which the catalog would refuse it, with Consul's message, or None."""
    service = definition.service
    if not service.service:
        return Refusal("Missing service name")
    if is_any_address(service.address):
        return Refusal("Invalid service address")
    if wrong := excess_in_service(service):
        return wrong
    if wrong := check_weights(service.weights):
        return Refusal(f"Invalid Weights: {wrong}")
    if wrong := check_service_meta(service.kind, service.meta):
        return Refusal(f"Invalid Service Meta: {wrong}")
    if problems := check_service(service):
        return Refusal(multierror(problems))
    try:
        if wrong := (_check_problem(definition.checks)):
            return wrong
    except DefinitionError as error:
        return Refusal(f"Invalid check: {error}")
    sidecar = service.connect.sidecar_service
    if sidecar is None:
        return None
    try:
        given = decode_service_definition(sidecar)
        return excess_in_service(given.service) or (_check_problem(given.checks))
    except (DefinitionError, GoDecodeError) as error:
        return Refusal(f"Bad request: Invalid check in sidecar_service: {error}")


def malformed_address(definition: ServiceDefinition) -> Refusal | None:
    """Returns what is wrong with an address of a new service or of its sidecar, after `service_problem`."""
    sidecar = definition.service.connect.sidecar_service
    if (problem := service_address_problem(definition.service)) or sidecar is None:
        return problem
    return service_address_problem(decode_service_definition(sidecar).service)


def _check_problem(checks: Sequence[CheckType]) -> Refusal | None:
    """Returns a refusal or None. Raises `DefinitionError` for a check that cannot run."""
    for check in checks:
        check.validate()
    if any(check.status and not validate_status(check.status) for check in checks):
        return Refusal("Status for checks must 'passing', 'warning', 'critical'")
    return None
