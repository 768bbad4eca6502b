"""Checks a registration and adds its defaults. `write_permissions` checks the permissions."""

from collections.abc import Sequence

from msgspec.structs import replace

from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.bounds import REPEATED_BYTES_MAX, excess_in_checks, excess_in_service
from proconsul.domain.catalog.definitions import multierror
from proconsul.domain.catalog.validate import check_service
from proconsul.domain.mesh.virtual_ips import without_virtual_tags
from proconsul.domain.port_forms import is_same_service
from proconsul.server.reads import RequestError, refuse
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.tables import Tables
from proconsul.util.gocase import equal_fold, go_lower
from proconsul.util.goquote import go_quote

_ORDINARY_TAGS_BYTES = 1024
"""Smaller copies are not counted, because a check itself needs about as much memory."""
_ANY_ADDRESSES = frozenset({"0.0.0.0", "::", "[::]"})


def prepared_service(service: c.NodeService, stored: c.NodeService | None = None) -> c.NodeService:
    """Returns the service with its defaults. Raises `RequestError`. The state checks metadata and weights.

    The `stored` row may be repeated even if it dates from laxer rules. Agents send it with every result of
    a check, so a refusal would leave a dead instance passing.
    """
    refuse(excess_in_service(service))
    service = service.with_default_port()
    if (problems := check_service(service)) and not (
        stored and is_same_service(without_virtual_tags(stored), without_virtual_tags(service))
    ):
        raise RequestError(multierror(problems))
    if not service.id and service.service:
        service = replace(service, id=service.service)
    if service.id and not service.service:
        raise RequestError("Must provide service name with ID")
    if service.address in _ANY_ADDRESSES:
        raise RequestError("Invalid service address")
    return service


def prepared_registration(request: c.RegisterRequest, catalog: CatalogQueries) -> c.RegisterRequest:
    """Returns the request with all defaults, and with all checks in `checks`. Raises `RequestError`."""
    if (service := request.service) is not None:
        service = prepared_service(service, catalog.instance(request.node, service.id))
    if service is not None and not service.id:
        raise RequestError("Must provide service name (Service.Service)")
    given = filter(None, (*(request.checks or ()), request.check))
    checks = [_completed(check, request.node) for check in given]
    refuse(excess_in_checks(checks))
    for check in checks:
        refuse_incomplete_session_check(check)
    return replace(request, service=service, check=None, checks=checks or None)


def refuse_incomplete_session_check(check: c.HealthCheck) -> None:
    """Raises `RequestError` if a check has only one of the two fields that tie it to a session."""
    if (check.type == c.SESSION_CHECK) != bool(check.definition.session_name):
        raise RequestError(
            f'Check {go_quote(check.check_id[:256])}: the Type "{c.SESSION_CHECK}" and'
            " Definition.SessionName need each other: set both, or neither"
        )


def _completed(check: c.HealthCheck, node: str) -> c.HealthCheck:
    return replace(
        check,
        node=node if not check.node or equal_fold(check.node, node) else check.node,
        check_id=check.check_id or check.name,
        type=check.type or check.definition.kind,
        # The state copies them from the service, so the log need not repeat them.
        service_tags=None if check.service_id else check.service_tags,
    )


def _copied_bytes(service: c.NodeService) -> int:
    """Short tags, and the characters of a name that is not ASCII, take longer than their bytes suggest."""
    slow_items = len(service.tags or ()) + (
        0 if service.service.isascii() else len(service.service)
    )
    return len(encode((service.service, service.tags))) + 16 * slow_items


def refuse_repeated_tags(
    tables: Tables, node: str, service: c.NodeService | None, checks: Sequence[c.HealthCheck]
) -> None:
    """Raises `RequestError` if the checks of an instance would repeat too many bytes of its name and tags."""
    node = go_lower(node)
    owners = {go_lower(check.service_id) for check in checks}
    stored = tables.services.get(node, {})
    services = {key: stored[key] for key in owners if key in stored}
    if service is not None:
        services[go_lower(service.id)] = service
    sizes = {key: _copied_bytes(row) for key, row in services.items()}
    if max(sizes.values(), default=0) <= _ORDINARY_TAGS_BYTES:
        return
    after = {**tables.checks.get(node, {}), **{go_lower(check.check_id): check for check in checks}}
    if (
        sum(sizes.get(go_lower(check.service_id), 0) for check in after.values())
        > REPEATED_BYTES_MAX
    ):
        raise RequestError(
            f"each check repeats the name and the tags of its service, which makes more than"
            f" {REPEATED_BYTES_MAX} bytes: use fewer checks or shorter tags"
        )
