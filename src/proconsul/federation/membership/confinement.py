"""`Federation.Confine` and `Federation.Obstacles`, which Consul does not have (docs/design/branches.md).

A confinement is one write to the membership record. Every server enforces it as soon as it has that.

The mark lasts for the datacenter's whole incarnation, and the primary's signature on a machine's row covers
it. If a promotion overlaps with the mark during a split, the promotion is void. That is the only case in
which an epoch goes back.
"""

import logging
from copy import replace

from proconsul.domain.branch_config.withheld import new_branch_warnings
from proconsul.domain.catalog.kubernetes import ANY_NODE
from proconsul.domain.enrolment.agent_ca import Phase, RotateRequest
from proconsul.domain.federation.confinement import Confinement, ConfineRequest, Obstacles
from proconsul.domain.federation.membership import Membership
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment import tokens
from proconsul.enrolment.admission import with_relayed_branch
from proconsul.federation.membership.spread import RecordSpreader
from proconsul.federation.primary.removal.exposures import confinement_exposures, listed_by
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.sites.branch_obstacles import check_federation, local_obstacles
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.federation")

NAMES_MAX = 10


def check_target(record: Membership, primary: str, target: str) -> Refusal | None:
    """Returns why this datacenter cannot become a branch, or None."""
    members = {machine.datacenter for machine in record.members()} | record.roles.branches
    if target == primary:
        return Refusal(
            f"{target} is the primary: first promote another with `proconsul federation promote`"
        )
    if target not in members:
        others = ", ".join(sorted(members - record.roles.branches - {primary})[:NAMES_MAX])
        return Refusal(
            f"there is no datacenter {target[:64]!r}. The full secondaries are: {others or 'none'}."
            " Add a new branch with `proconsul federation invite -branch NAME`"
        )
    if target in record.roles.topology.relays:
        return Refusal(
            f"{target} is a relay: first name the others with `proconsul federation relays`"
        )
    chart = target, record.roles.incarnation(target), ANY_NODE
    if any(token.place == chart for token in record.tokens.values()):
        return Refusal(
            f"{target} runs on Kubernetes, whose components need global tokens: keep it as a full"
            " member, or make it a peer"
        )
    return None


class _Confinements:
    def __init__(
        self, context: ServerContext, gossip: ServerGossip, spreader: RecordSpreader
    ) -> None:
        self._context = context
        self._gossip = gossip
        self._spreader = spreader

    async def obstacles(self, _request: DCSpecificRequest, call: Call) -> Obstacles:
        call.authorizer.require("operator:read")
        return local_obstacles(self._context, self._gossip)

    async def confine(self, request: ConfineRequest, call: Call) -> Confinement:
        """Makes a datacenter a branch. Repeating it shows the report and the confirmations again."""
        context = self._context
        target = request.target
        if context.config.acl.enabled:
            call.authorizer.require("operator:write")
            call.authorizer.require("acl:write")
        if (token := context.store.acl.token_by_secret(request.token).value) and token.local:
            return Confinement("a local token is not valid in other datacenters: use a global one")
        await context.consistent_read()
        report = await self._plan(request)
        if report.refusal:
            return report
        if not request.dry_run:
            report = await self._apply(request, report)
        exposures = confinement_exposures(context, target, starts_rotation=report.starts_rotation)
        listed = await compute(listed_by, context.membership.current, target)
        return replace(report, exposures=(*exposures, *listed))

    async def _plan(self, request: ConfineRequest) -> Confinement:
        context = self._context
        target = request.target
        checked = await check_federation(context, self._gossip, target, request.token)
        record = context.membership.refresh()
        if refusal := checked.refusal or check_target(record, context.datacenter, target):
            return Confinement(refusal.reason)
        stored = await tokens.stored_rows(context)
        is_new = not record.roles.is_branch(target)
        return Confinement(
            relays=record.roles.topology.relays or (context.datacenter,),
            tokens=sum(row.datacenter == target for row in stored.values()),
            starts_rotation=is_new and record.trust.phase is Phase.STABLE,
            unconfirmed=checked.unchecked,
            warnings=new_branch_warnings(context.store.tables.config_entries.values(), target),
        )

    async def _apply(self, request: ConfineRequest, plan: Confinement) -> Confinement:
        context = self._context
        target = request.target
        roles = context.membership.refresh().roles
        if not roles.is_branch(target):
            now_s = context.unix_ns() // 10**9
            confined = with_relayed_branch(roles, target, context.datacenter, now_s)
            await context.membership.commit(
                confined.with_cutoff(target, cuts=not request.keep_connections)
            )
            log.warning("an operator confined the datacenter %s", target)
        await tokens.reconcile(context)
        arrival = await self._spreader.spread()
        return replace(
            plan,
            starts_rotation=plan.starts_rotation and await self._rotate(request.token),
            unconfirmed=tuple(site.datacenter for site in arrival.pending),
            arrival=arrival,
        )

    async def _rotate(self, token: str) -> bool:
        """Retires the signer without constraints that the datacenter has. Returns False if that fails."""
        trust = self._context.membership.refresh().trust
        if trust.phase is not Phase.STABLE:
            return False  # The datacenter may have a signer under the new root, too.
        request = RotateRequest(token=token, replaces=trust.signing_root.key_id)
        try:
            return await self._context.call(methods.AGENT_CA_ROTATE, request)
        except ProconsulError as error:
            log.error("failed to start a rotation of the agents' CA: %s", error)
            return False


def confinement(
    context: ServerContext, gossip: ServerGossip, spreader: RecordSpreader
) -> Subsystem:
    """Returns the subsystem."""
    handlers = _Confinements(context, gossip, spreader)
    return Subsystem(
        [
            Endpoint(methods.FEDERATION_CONFINE, Cost.WRITE, handlers.confine),
            Endpoint(methods.FEDERATION_OBSTACLES, Cost.ROWS, handlers.obstacles),
        ]
    )
