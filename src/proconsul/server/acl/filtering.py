"""What a token may see of the catalog (the filters of agent/consul/acl.go)."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from proconsul.domain import catalog as c
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import PermissionDeniedError
from proconsul.state.tables import NO_SERVICE
from proconsul.util.steps import Steps, filter_rows


def require(allowed: bool) -> None:
    """Raises `PermissionDeniedError` unless allowed."""
    if not allowed:
        raise PermissionDeniedError


def sees_service(authorizer: Authorizer, service: str) -> bool:
    """Whether rows of a service are visible. Rows without a service ("") always are."""
    return not service or authorizer.service_read(service)


def sees_row(authorizer: Authorizer, row: c.HealthCheck | c.ServiceNode) -> bool:
    """Whether a check or an instance is visible, which takes permission to read its node and its service."""
    return authorizer.node_read(row.node) and sees_service(authorizer, row.service_name)


def readable_services(authorizer: Authorizer) -> Callable[[str], bool]:
    """Says of a service whether its instances may be visible.

    Without permission to read any node, none are.
    """
    if not authorizer.node_read_any():
        return lambda _service: False
    return lambda service: sees_service(authorizer, service)


def visible_name(
    service: str, authorizer: Authorizer, spellings: Callable[[str], Iterable[str]]
) -> str:
    """The service to look up: `NO_SERVICE` if the caller may not see its instances.

    The index of a hidden service would tell that it exists, and when it changes. ACLs apply to the
    `spellings` of the name in the rows, which may differ from that in the request.
    """
    readable = readable_services(authorizer)
    is_visible = readable(service) or any(map(readable, spellings(service)))
    return service if is_visible else NO_SERVICE


def allowed_instances(
    rows: list[c.CheckServiceNode], authorizer: Authorizer
) -> Steps[list[c.CheckServiceNode]]:
    """The rows whose node and service the caller may read."""
    if authorizer.is_unrestricted():
        return rows
    return (
        yield from filter_rows(
            rows,
            lambda row: (
                authorizer.node_read(row.node.node)
                and sees_service(authorizer, row.service.service)
            ),
        )
    )


def visible_part(node: c.NodeInfo, authorizer: Authorizer) -> c.NodeInfo:
    """Returns a visible node without its hidden services and their checks."""
    services = [row for row in node.services or () if sees_service(authorizer, row.service)]
    checks = [row for row in node.checks or () if sees_service(authorizer, row.service_name)]
    return replace(node, services=node.services and services, checks=node.checks and checks)
