"""What a token may see of the catalog (the filters of agent/consul/acl.go)."""

from collections.abc import Callable, Collection, Iterable

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from proconsul.domain.acl.authorizer import CATALOG, Authorizer, Listed
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import MissingPermissionError, PermissionDeniedError
from proconsul.domain.options import QueryMeta
from proconsul.state.tables import NO_SERVICE
from proconsul.state.watch import QueryResult, Watch
from proconsul.util.steps import Steps, filter_rows


def require(allowed: bool, permission: str = "", name: str = "") -> None:
    """Raises `PermissionDeniedError` unless allowed. Prefer `Authorizer.require` for one permission."""
    if not allowed:
        raise MissingPermissionError(permission, name) if permission else PermissionDeniedError()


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


class AclFilter:
    """Removes the rows that a caller may not read from one result, and notes whether there were any.

    Apply it before `?filter`. Otherwise a caller could test any expression against the hidden rows.
    """

    def __init__(self, authorizer: Authorizer, token: str) -> None:
        self.authorizer = authorizer
        self.reports = authorizer.reports_filtering(token)
        """If this is False, a query need not look for rows that are certainly hidden."""
        self.has_hidden = False

    @property
    def is_filtered(self) -> bool | UnsetType:
        """The value for `QueryMeta`."""
        return (self.reports and self.has_hidden) or UNSET

    def result[ResultT: QueryMeta](
        self, index: int, response: ResultT, watch: Watch
    ) -> QueryResult[ResultT]:
        """Returns the result of a scan, with `is_filtered` set in its response."""
        return QueryResult(index, replace(response, is_filtered=self.is_filtered), watch)

    def note(self, is_visible: bool) -> bool:
        """Notes the decision about an existing row, and returns it."""
        self.has_hidden |= not is_visible
        return is_visible

    def rows[T](
        self, rows: Collection[T], visible: Callable[[T], bool], *resources: Listed
    ) -> Steps[list[T]]:
        """Returns the `visible` rows.

        Name the `resources` if `visible` asks only for permission to read those. A token that reads them
        under every name then needs no check of each row.
        """
        authorizer = self.authorizer
        if authorizer.is_unrestricted() or (resources and authorizer.reads_all(*resources)):
            return list(rows)
        shown = yield from filter_rows(rows, visible)
        self.note(len(shown) == len(rows))
        return shown

    def instances(self, rows: list[c.CheckServiceNode]) -> Steps[list[c.CheckServiceNode]]:
        """Returns the rows whose node and service the caller may read."""
        authorizer = self.authorizer
        return self.rows(
            rows,
            lambda row: (
                authorizer.node_read(row.node.node)
                and sees_service(authorizer, row.service.service)
            ),
            *CATALOG,
        )

    def sees_instances(self, service: str) -> bool:
        """Returns True if the instances of an existing service may be visible."""
        return self.note(readable_services(self.authorizer)(service))

    def visible_name(self, service: str, spellings: Callable[[str], Iterable[str]]) -> str:
        """Returns the service to look up: `NO_SERVICE` if the caller may not see its instances.

        The index of a hidden service would tell when it changes. ACLs apply to the `spellings` of the name
        in the rows, which may differ from that in the request.
        """
        is_readable = readable_services(self.authorizer)(service)
        return (
            service
            if is_readable or any(map(self.sees_instances, spellings(service)))
            else NO_SERVICE
        )

    def visible_part(self, node: c.NodeInfo) -> c.NodeInfo:
        """Returns a visible node without its hidden services and their checks."""

        def sees(service: str) -> bool:
            return self.note(sees_service(self.authorizer, service))

        services = [row for row in node.services or () if sees(row.service)]
        checks = [row for row in node.checks or () if sees(row.service_name)]
        return replace(node, services=node.services and services, checks=node.checks and checks)
