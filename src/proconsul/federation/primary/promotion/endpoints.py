"""The RPCs behind `federation promote` and `federation conflicts`, which Consul does not have."""

from collections.abc import Awaitable, Callable
from copy import replace
from functools import partial

from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import promotion as p
from proconsul.domain.federation.roles import Promotion
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.federation.primary.promotion import conflicts, deletions, handover
from proconsul.federation.primary.promotion.plan import Planner
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.server.subsystem import Subsystem


def primary_status(context: ServerContext) -> p.PrimaryStatus:
    """Returns what this server knows. A handover that was given up is shown until the next one."""
    epoch = context.membership.refresh().roles.latest.epoch
    last = context.store.metadata.get(p.HANDOVER).value
    return p.PrimaryStatus(
        primary=context.config.identity.primary_datacenter,
        epoch=epoch,
        handover=last if last and last.epoch > epoch else None,
        conflicts=len(conflicts.saved(context.store)),
        configured=context.membership.configured_primary,
    )


class Promotions:
    """The endpoints that leaders answer."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        planner: Planner,
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._context = context
        self._raft = raft
        self._planner = planner
        self._catch_up = catch_up
        self._identity = context.config.identity

    def to_decider(self, request: p.PromoteRequest) -> p.PromoteRequest:
        """`prepare`: the primary decides on a planned promotion, and the target on a forced one."""
        if not request.target:
            raise RequestError("name the datacenter that is to become the primary")
        if self._context.membership.roles.is_branch(request.target):
            return replace(request, datacenter=self._identity.datacenter)  # Any leader refuses.
        return replace(
            request,
            datacenter=request.target if request.force else self._identity.primary_datacenter,
        )

    async def promote(self, request: p.PromoteRequest, call: Call) -> p.PromotionPlan:
        context = self._context
        self._require_management(call)
        await context.consistent_read()
        plan = await self._planner.plan(request)
        if request.dry_run or plan.refusals or not plan.epoch:
            return plan
        if request.force:
            promotion = Promotion(
                plan.epoch, context.unix_ns(), plan.target, plan.primary,
                forced=True, index=self._raft.applied_index, replicated=self._planner.replicated(),
            )  # fmt: skip
            await deletions.note_index(context, promotion.epoch, promotion.index)
            await handover.commit(context, promotion)
        else:
            await handover.begin(context, plan)
        return plan

    async def catch_up(self, request: p.PromoteRequest, call: Call) -> int:
        self._require_management(call)
        if (acl := self._context.config.acl).enabled and not acl.enable_token_replication:
            raise RequestError("its leader does not copy tokens: set acl.enable_token_replication")
        await self._catch_up()
        if (primary := self._identity.primary_datacenter) != request.primary:
            raise RequestError(f"it copies from {primary}: correct its primary_datacenter")
        return self._raft.applied_index

    async def status(self, _request: DCSpecificRequest, call: Call) -> p.PrimaryStatus:
        call.authorizer.require("operator:read")
        await self._context.consistent_read()
        return primary_status(self._context)

    async def list_conflicts(self, _request: DCSpecificRequest, call: Call) -> list[p.Conflict]:
        self._require_management(call)
        await self._context.consistent_read()
        return conflicts.saved(self._context.store)

    async def discard_conflicts(self, _request: DCSpecificRequest, call: Call) -> bool:
        self._require_management(call)
        await conflicts.discard(self._context)
        return True

    def _require_management(self, call: Call) -> None:
        acl = self._context.config.acl
        here = self._identity.datacenter
        if not acl.enabled or (call.authorizer.operator_write() and call.authorizer.acl_write()):
            return
        reason = f'the token needs operator = "write" and acl = "write" in {here}'
        if not acl.enable_token_replication and not self._identity.is_primary:
            reason += (
                ", which has no copy of the tokens (acl.enable_token_replication). If the primary is lost, "
                f"promote another datacenter, or {p.MANUAL_PROCEDURE}"
            )
        raise PermissionDeniedError(reason)


def promotion(
    context: ServerContext, promotions: Promotions, planner: Planner, exchange: RoleExchange
) -> Subsystem:
    """Returns the subsystem. It must be prepared first, so that a role is stored before it is used."""
    context.primary.reconcile = partial(conflicts.reconcile, context)
    context.primary.save_deleted_keys = partial(conflicts.save_deleted_keys, context)
    returns = deletions.Deletions(context, planner.replication_tokens)
    return Subsystem(
        [
            Endpoint(methods.FEDERATION_ROLES, Cost.POINT, exchange.respond, needs_token=False),
            Endpoint(methods.FEDERATION_INSPECT, Cost.ROWS, planner.facts),
            Endpoint(
                methods.FEDERATION_PROMOTE, Cost.WRITE, promotions.promote, promotions.to_decider
            ),
            Endpoint(methods.FEDERATION_CATCH_UP, Cost.WRITE, promotions.catch_up),
            Endpoint(methods.FEDERATION_PRIMARY, Cost.ROWS, promotions.status),
            Endpoint(methods.FEDERATION_CONFLICTS, Cost.ROWS, promotions.list_conflicts),
            Endpoint(
                methods.FEDERATION_DISCARD_CONFLICTS, Cost.WRITE, promotions.discard_conflicts
            ),
            Endpoint(methods.FEDERATION_REPEAT_DELETIONS, Cost.ROWS, returns.repeat),
            Endpoint(methods.FEDERATION_INHERITED_KEYS, Cost.ROWS, returns.inherited_keys),
        ],
        prepare=exchange.store,
        leader_routines={"roles-storage": exchange.store_forever},
        primary_routines={"handover": partial(handover.drive_forever, context)},
        loops={"roles-tag": exchange.advertise, "role-hints": exchange.hints.run},
        findings=partial(conflicts.findings, context),
    )
