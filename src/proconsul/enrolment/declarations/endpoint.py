"""`Machines.Declare`: the leader adds a machine's signed declarations to the membership record."""

import asyncio

from proconsul.domain.enrolment.declarations import DeclareRequest
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.branch_rows import fitting_declarations
from proconsul.domain.federation.membership import Membership
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.server.membership_record.validation import valid_declarations
from proconsul.util.throttle import TokenBucket

CHANGES_PER_S = 1 / 60
"""Each change of a machine is sent to all full members. A delayed report includes the later changes."""
CHANGES_BURST = 20


class DeclarationKeeper:
    """Limits how often each machine changes its row."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._changes: dict[str, TokenBucket] = {}
        """By the ID of the row."""

    async def declare(self, request: DeclareRequest, _call: Call) -> int:
        """Returns 0 once the record has these declarations, or else the version that they must exceed."""
        context = self._context
        record = context.membership.refresh()
        row = request.row
        machine = record.machines.get(row.id) if row else None
        if row is None or machine not in record.members(context.datacenter, row.node):
            raise PermissionDeniedError(
                f"this key is not that of a machine of {context.datacenter}"
            )
        if not valid_declarations(record, Membership.of(row)):
            raise PermissionDeniedError(
                "the declarations are invalid, or not signed by their machine"
            )
        if known := record.declarations.get(row.id):
            if (known.added, known.missing) == (row.added, row.missing):
                return 0
            if known.version >= row.version:
                return known.version
        if context.is_branch and not any(fitting_declarations(record, row.datacenter, [row])):
            raise DomainError(f"the machines of {row.datacenter} have declared too many services")
        if not self._may_change(record, row.id):
            raise DomainError(f"the services of {row.node} change too often: try again")
        await context.membership.commit(row)
        return 0

    def _may_change(self, record: Membership, row_id: str) -> bool:
        if row_id not in self._changes:
            self._changes = {
                key: rate for key, rate in self._changes.items() if key in record.machines
            }
            self._changes[row_id] = TokenBucket(CHANGES_PER_S, CHANGES_BURST)
        return self._changes[row_id].take(asyncio.get_running_loop().time())
