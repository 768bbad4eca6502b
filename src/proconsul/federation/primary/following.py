"""`Internal.ReplicationProblems` and `Operator.FollowPrimary`, which Consul does not have."""

from collections.abc import Mapping

from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import ForeignPrimaryError, PermissionDeniedError
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.server.replication.replicator import Replicator
from proconsul.server.subsystem import Subsystem

RETRY_S = 1.0


async def problems(context: ServerContext, replicators: Mapping[str, Replicator]) -> dict[str, str]:
    """Returns the reason for each kind of data that may differ from the primary's. Call it on the leader.

    Failed loops get `RETRY_S` for another round first, so that a repaired fault is not reported.
    """
    if context.config.identity.is_primary:
        return {}
    if failed := [loop for loop in replicators.values() if loop.status.problem]:
        context.primary_appeared.fire()
        await gather_in_order(*(loop.round_ended.wait(RETRY_S) for loop in failed))
    return {
        kind: problem.reason
        for kind, loop in replicators.items()
        if (problem := loop.status.problem)
    }


def by_reason(reasons: Mapping[str, str]) -> dict[str, list[str]]:
    """Returns the kinds for each distinct reason, given the result of `problems`."""
    kinds: dict[str, list[str]] = {}
    # Other errors, such as an unknown token, are only consequences of a foreign primary.
    foreign = next((text for text in reasons.values() if is_error(text, ForeignPrimaryError)), "")
    for kind in sorted(reasons):
        kinds.setdefault(foreign or reasons[kind], []).append(kind)
    return kinds


def replication(context: ServerContext, replicators: Mapping[str, Replicator]) -> Subsystem:
    """Returns both endpoints. The leader answers them."""

    async def list_problems(_request: DCSpecificRequest, call: Call) -> dict[str, str]:
        call.authorizer.require("operator:read")
        return await problems(context, replicators)

    async def follow(_request: DCSpecificRequest, call: Call) -> bool:
        if not call.authorizer.operator_write():
            raise PermissionDeniedError(
                f'the token needs operator = "write" in {context.datacenter}'
            )
        if context.config.identity.is_primary:
            raise RequestError(f"{context.datacenter} is the primary: run this in a secondary")
        return await context.primary.follow()

    return Subsystem(
        [
            Endpoint(methods.INTERNAL_REPLICATION_PROBLEMS, Cost.POINT, list_problems),
            Endpoint(methods.OPERATOR_FOLLOW_PRIMARY, Cost.WRITE, follow),
        ]
    )
