"""The rows that one member contributes to a group, without I/O.

This module decides what is taken from a branch, and how the rows of a silent member are marked.
"""

from collections.abc import Set
from copy import replace
from typing import Any, NamedTuple

from msgspec import MsgspecError, Struct

from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import DomainError
from proconsul.domain.golang.json import to_json
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps, map_rows

BRANCH_BYTES_MAX = 512 << 10
"""The JSON that one branch may contribute to one response. This is enough for 300 ordinary instances."""
REASON_CHARS_MAX = 300
SILENT_CHECK_ID = "_datacenter_silent"


class GroupSubject(NamedTuple):
    """The read that is followed in each member. Its request has no datacenter, token or options."""

    method: Method
    request: Any

    @property
    def service(self) -> str:
        """The service in lower case, or "" if the read is not about one."""
        return go_lower(getattr(self.request, "service_name", ""))

    def concerns(self, branch_services: Set[str]) -> bool:
        """Returns True if a branch that may contribute these services has to be asked.

        It is never asked for nodes, because it could then take the name of any node in the group.
        """
        if self.service:
            return self.service in branch_services
        lists_services = self.method in (
            methods.CATALOG_LIST_SERVICES,
            methods.HEALTH_CHECKS_IN_STATE,
        )
        return lists_services and bool(branch_services)


class MemberRows(NamedTuple):
    """The content of one member's response. A row of the list of services is (name, tags)."""

    rows: list[Any]
    is_filtered: bool
    size: int
    """In bytes."""


class Contribution(NamedTuple):
    """What one member adds to a response."""

    datacenter: str
    rows: list[Any]
    is_filtered: bool = False
    failure: Exception | None = None
    """Why the rows are only the last known ones. None if they are current."""


def member_rows(response: Any, member: str, *, is_branch: bool) -> Steps[MemberRows]:
    """Returns the rows of a response. Each node names `member`, whatever the response says.

    Raises `DomainError` if a branch has sent too much, or something that would fail the whole response.
    """
    rows = []
    size = 0
    for row in _rows_in(response):
        rows.append(_with_datacenter(row, member))
        size += _json_size(row) if is_branch else len(encode(row))
        if is_branch and size > BRANCH_BYTES_MAX:
            raise DomainError(f"a branch may contribute at most {BRANCH_BYTES_MAX >> 10} KiB")
        yield
    return MemberRows(rows, bool(response.is_filtered), size)


def _rows_in(response: Any) -> list[Any]:
    match response:
        case c.IndexedServices():
            return sorted((response.services or {}).items())
        case c.IndexedHealthChecks():
            return response.health_checks or []
        case c.IndexedNodeServices() | c.IndexedNodeServiceList():
            found = response.node_services
            return [found] if found and found.node else []
        case _:
            return response.nodes or []


def _with_datacenter(row: Any, member: str) -> Any:
    """Returns the row with `member` as the datacenter of its node.

    A row that needs no change stays the same object, because caches recognise rows by their identity.
    """
    if isinstance(row, c.Node):
        return row if row.datacenter == member else replace(row, datacenter=member)
    node = getattr(row, "node", None)
    if isinstance(node, c.Node) and node.datacenter != member:
        return replace(row, node=replace(node, datacenter=member))
    return row


def _json_size(row: Any) -> int:
    try:
        return len(to_json(json_struct(row) if isinstance(row, Struct) else list(row)))
    except ProconsulError, MsgspecError, ValueError, TypeError, RecursionError:
        raise DomainError("it has sent a row that JSON cannot represent") from None


def listed_rows(subject: GroupSubject, rows: list[Any], services: Set[str]) -> list[Any]:
    """Returns those rows of a branch that belong to the listed `services`, and to the requested one.

    A node's own checks count only if the node has a check of such a service.
    """
    names = services & {subject.service} if subject.service else services
    if subject.method is methods.CATALOG_LIST_SERVICES:
        # Clients watch each name in the list, and a name has many spellings.
        return list({name: row for row in rows if (name := go_lower(row[0])) in names}.values())
    if subject.method is methods.HEALTH_SERVICE_NODES:
        return [row for row in rows if go_lower(row.service.service) in names]
    nodes = {row.node for row in rows if go_lower(row.service_name) in names}
    return [
        row
        for row in rows
        if go_lower(row.service_name) in names or (not row.service_name and row.node in nodes)
    ]


def instances_of(part: Contribution) -> Steps[list[c.CheckServiceNode]]:
    """Returns a member's instances. Last known ones get a critical check, like those of a failed node."""
    if part.failure is None:
        return part.rows
    check = _silent_check(part)

    def failed(row: c.CheckServiceNode) -> c.CheckServiceNode:
        return replace(row, checks=[*(row.checks or ()), replace(check, node=row.node.node)])

    return (yield from map_rows(part.rows, failed))


def checks_of(part: Contribution, *, of_service: bool) -> Steps[list[c.HealthCheck]]:
    """Returns a member's checks. The last known ones are followed by a critical check for each node.

    With `of_service` there is one for each instance, because such a list has no checks of nodes.
    """
    if part.failure is None:
        return part.rows
    check = _silent_check(part)
    owners = {(row.node, row.service_id if of_service else ""): row for row in part.rows}

    def failed(row: c.HealthCheck) -> c.HealthCheck:
        if not of_service:
            return replace(check, node=row.node)
        return replace(
            check,
            node=row.node,
            check_id=f"{SILENT_CHECK_ID}:{row.service_id}",
            service_id=row.service_id,
            service_name=row.service_name,
            service_tags=row.service_tags,
        )

    return part.rows + (yield from map_rows(owners.values(), failed))


def reason_of(failure: Exception) -> str:
    """Returns the start of an error's message, quoted so that no agent mistakes it for its own error."""
    return go_quote((str(failure) or "no response in time")[:REASON_CHARS_MAX])


def _silent_check(part: Contribution) -> c.HealthCheck:
    assert part.failure is not None
    return c.HealthCheck(
        check_id=SILENT_CHECK_ID,
        name="Datacenter Status",
        status=c.CRITICAL,
        output=f"This is the last known state, because {part.datacenter} gives no current one:"
        f" {reason_of(part.failure)}",
    )
