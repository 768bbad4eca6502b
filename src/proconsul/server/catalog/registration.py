"""Checks a registration and adds its defaults. `write_permissions` checks the permissions."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain import catalog as c
from proconsul.domain.bounds import excess_in_checks, excess_in_service
from proconsul.domain.definitions import multierror
from proconsul.domain.validate import check_service
from proconsul.server.reads import RequestError, refuse

_ANY_ADDRESSES = frozenset({"0.0.0.0", "::", "[::]"})


def prepared_service(service: c.NodeService) -> c.NodeService:
    """Returns the service with its defaults. Raises `RequestError`. The state checks metadata and weights."""
    refuse(excess_in_service(service))
    if problems := check_service(service):
        raise RequestError(multierror(problems))
    if not service.id and service.service:
        service = replace(service, id=service.service)
    if service.id and not service.service:
        raise RequestError("Must provide service name with ID")
    if service.address in _ANY_ADDRESSES:
        raise RequestError("Invalid service address")
    return service


def prepared_registration(request: c.RegisterRequest) -> c.RegisterRequest:
    """Returns the request with all defaults, and with all checks in `checks`. Raises `RequestError`."""
    service = request.service and prepared_service(request.service)
    given = filter(None, (*(request.checks or ()), request.check))
    checks = [_completed(check, request.node) for check in given]
    refuse(excess_in_checks(checks))
    return replace(request, service=service, check=None, checks=checks or None)


def _completed(check: c.HealthCheck, node: str) -> c.HealthCheck:
    return replace(
        check,
        node=check.node or node,
        check_id=check.check_id or check.name,
        type=check.type or check.definition.kind,
        # The state copies them from the service, so the log need not repeat them.
        service_tags=None if check.service_id else check.service_tags,
    )
