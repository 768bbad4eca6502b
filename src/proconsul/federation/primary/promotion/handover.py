"""A planned promotion: the primary holds writes back, waits for the target, and commits the next epoch.

That commit is the only decision. Before it, giving up is safe. After it, the target learns of its role like
every other datacenter. This follows Raft's leadership transfer (Ongaro's thesis, section 3.10).

The promotion begins with a handover record, from which a new leader resumes. The primary waits for the writes
in flight, and the target completes a round of every replicator that began after that.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from copy import replace

from proconsul.domain.diagnosis.replication_errors import diagnose_replication
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.promotion import (
    HANDOVER,
    HANDOVER_S,
    Handover,
    PromoteRequest,
    PromotionPlan,
)
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.federation.primary.fence import open_handover
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import Replicator
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

CATCH_UP_S = 12.0
"""One attempt. It is shorter than the deadline of a call, so that the reason for a failure arrives."""
RETRY_S = 1.0


async def begin(context: ServerContext, plan: PromotionPlan) -> None:
    """Starts a handover, unless the same one is in progress. Raises `DomainError` if another one is."""

    def start(_stored: Handover | None) -> Handover:
        _require_epoch(context, plan.epoch, plan.target)
        running = open_handover(context)
        if running and running.target != plan.target:
            raise DomainError(f"{running.target} is being promoted: try again when that has ended")
        return running or Handover(
            plan.target, plan.epoch, context.unix_ns() + int(HANDOVER_S * 1e9)
        )

    await context.update_record(HANDOVER, start)


async def commit(context: ServerContext, promotion: Promotion) -> None:
    """Begins the promotion's epoch. Raises `DomainError` if another promotion was faster."""
    await context.membership.update_roles(
        lambda: _require_epoch(context, promotion.epoch, promotion.primary).promoted(promotion)
    )
    context.membership.refresh()


def _require_epoch(context: ServerContext, epoch: int, target: str) -> Roles:
    roles = context.membership.refresh().roles
    if roles.latest.epoch >= epoch:
        raise DomainError(
            f"{roles.latest.primary} was promoted meanwhile: check `federation status`"
        )
    if roles.is_branch(target):
        raise DomainError(f"{target} is a branch, which is never promoted: name a full member")
    return roles


async def drive_forever(context: ServerContext) -> None:
    """Finishes or gives up each handover, including one that a former leader began."""
    while True:
        if handover := open_handover(context):
            await _drive(context, handover)
        else:
            await next_change((context.store.metadata.get(HANDOVER).watch,))


async def _drive(context: ServerContext, handover: Handover) -> None:
    log.info("holding shared writes back until %s has caught up", handover.target)
    try:
        index = await _wait_for_target(context, handover)
        _require_epoch(context, handover.epoch, handover.target)
    except DomainError as error:
        log.error("gave up the promotion of %s: %s", handover.target, error)
        given_up = replace(handover, error=str(error))
    else:
        promotion = Promotion(
            handover.epoch, context.unix_ns(), handover.target, context.datacenter, index=index
        )
        await commit(context, promotion)
        return
    await context.update_record(HANDOVER, lambda _: given_up)


async def _wait_for_target(context: ServerContext, handover: Handover) -> int:
    """Returns the target's Raft index once it has everything. Raises `DomainError` at the deadline."""
    target = handover.target
    reason = "it did not respond"
    request = PromoteRequest(
        datacenter=target,
        target=target,
        primary=context.datacenter,
        token=context.config.replication_token(),
    )
    try:
        # The deadline may come from another server's clock.
        async with asyncio.timeout(
            min((handover.deadline_ns - context.unix_ns()) / 1e9, HANDOVER_S)
        ):
            while True:
                try:
                    await context.shared_writes.drain()
                    return await context.call(methods.FEDERATION_CATCH_UP, request)
                except ProconsulError as error:
                    reason = str(error)
                await asyncio.sleep(RETRY_S)
    except TimeoutError:
        raise DomainError(f"{target} did not catch up within {HANDOVER_S:g} s: {reason}") from None


async def catch_up(
    replicators: Mapping[str, Replicator], restart_routines: Callable[[], Awaitable[None]]
) -> None:
    """Returns once each kind was compared in full and copied, after this call began. Raises `ProconsulError`.

    Indexes would not prove that: they also move without a change, and go back at a restore.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + CATCH_UP_S
    await restart_routines()
    for kind, loop in replicators.items():
        while problem := loop.status.problem:
            if not await loop.round_ended.wait(deadline - clock()):
                raise DomainError(
                    f"{kind}: {problem}: {diagnose_replication(problem.reason).advice}"
                )
