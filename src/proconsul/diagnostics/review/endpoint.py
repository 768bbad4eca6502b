"""`ConfigEntry.Review`, which goes to the leader that would get the write."""

from collections import Counter
from collections.abc import Iterable, Iterator
from copy import replace

from proconsul.domain.mesh.config_entries.kinds import LOCAL_KINDS
from proconsul.domain.review.types import Remark, Review, ReviewRequest
from proconsul.mesh.intentions.endpoints import write_datacenter
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
lazy from proconsul.diagnostics.review.reviewer import review

REMARKS_MAX = 20
"""For each kind."""


def reviews(context: ServerContext) -> Subsystem:
    """Returns the subsystem of the one endpoint."""

    def to_writer(request: ReviewRequest) -> ReviewRequest:
        kinds = {change.kind for change in request.entry_changes()}
        if kinds and kinds <= LOCAL_KINDS:
            return request
        if kinds or context.membership.roles.is_branch(request.datacenter):
            return replace(request, datacenter=context.config.identity.primary_datacenter)
        return replace(request, datacenter=write_datacenter(context) or request.datacenter)

    async def handle(request: ReviewRequest, call: Call) -> Review:
        await context.consistent_read()
        result = await review(context, request, call.authorizer)
        return replace(result, remarks=tuple(_shortened(result.remarks)))

    return Subsystem([Endpoint(methods.CONFIG_ENTRY_REVIEW, Cost.ROWS, handle, prepare=to_writer)])


def _shortened(remarks: Iterable[Remark]) -> Iterator[Remark]:
    """Yields each remark once, and a count in place of too many."""
    counts = Counter[tuple[str, bool]]()
    for remark in dict.fromkeys(remarks):
        counts[remark.kind, remark.is_warning] += 1
        if counts[remark.kind, remark.is_warning] <= REMARKS_MAX:
            yield remark
    for (kind, is_warning), count in counts.items():
        if count > REMARKS_MAX:
            yield Remark(
                kind,
                f'{count - REMARKS_MAX} more remarks of the kind "{kind}" are left out.',
                is_warning,
            )
