"""`Federation.Remove`, which Consul does not have. The primary's leader answers it."""

import logging
from collections.abc import Container, Iterable
from copy import replace
from functools import partial

from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.invitations import OPEN
from proconsul.domain.enrolment.syntax import is_datacenter
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.arrival import ArrivalReport
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import PromoteRequest, RolesRequest
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.federation.removal import Removal, RemovalRequest
from proconsul.domain.federation.roles import Roles
from proconsul.enrolment.invitations import invitations_to, summarize
from proconsul.enrolment.tokens import reconcile, stored_rows
from proconsul.federation.primary.removal.connections import removal_effect
from proconsul.federation.primary.removal.enforcement import logins_of, purge, purge_forever
from proconsul.federation.primary.removal.exposures import exposures, listed_by
from proconsul.gossip.core.serf import MemberStatus
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint, Method
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
lazy from proconsul.federation.primary.exchange import RoleExchange
lazy from proconsul.federation.transport.sites import SiteRoster

log = logging.getLogger("proconsul.federation")

NAMES_MAX = 10


class _Removals:
    def __init__(
        self,
        context: ServerContext,
        gossip: ServerGossip,
        exchange: RoleExchange,
        sites: SiteRoster,
    ) -> None:
        self._context = context
        self._gossip = gossip
        self._exchange = exchange
        self._sites = sites

    async def remove(self, request: RemovalRequest, call: Call) -> Removal:
        context = self._context
        authorizer = call.authorizer
        target = request.target
        if context.config.acl.enabled and not (
            authorizer.operator_write() and authorizer.acl_write()
        ):
            raise PermissionDeniedError(
                'it needs a global token with operator = "write" and acl = "write"'
            )
        await context.consistent_read()
        plan = self._plan_undo(target) if request.undo else await self._plan(request)
        if plan.refusal or request.dry_run:
            return plan
        await purge(context, target)  # an undo must not bring back what an interrupted removal left
        await self._commit(target, removed=not request.undo, cuts=self._cuts(request))
        await reconcile(context)
        await purge(context, target)
        notification = RolesRequest(context.datacenter, context.config.identity.node_name)
        responses = await self._query_others({target}, methods.FEDERATION_ROLES, notification)
        confirmed = (
            name for name, got in responses.items() if (target in got.roles.removed) != request.undo
        )
        unconfirmed = self._all_except(target, confirmed)
        return replace(plan, unconfirmed=unconfirmed, arrival=self._arrival(target, unconfirmed))

    def _arrival(self, target: str, unconfirmed: tuple[str, ...]) -> ArrivalReport:
        """A datacenter has the change once all its servers have confirmed it."""
        servers = self._servers()
        failures: dict[str, Refusal | None] = dict.fromkeys(self._datacenters() - {target})
        for name in unconfirmed:
            if server := servers.get(name):
                failures[server.datacenter] = Refusal(f"{server.node} has not confirmed")
            else:
                failures[name] = Refusal("none of its servers is known")
        return self._sites.report_calls(failures)

    async def _plan(self, request: RemovalRequest) -> Removal:
        context = self._context
        target = request.target
        if target == context.datacenter:
            return Removal(
                f"{target} is the primary: first make another datacenter the primary with"
                " `proconsul federation promote`"
            )
        stored = await stored_rows(context)
        invitations = invitations_to(context, target)
        tokens = tuple(accessor for accessor, row in stored.items() if row.datacenter == target)
        record = context.membership.refresh()
        known = self._datacenters()
        # A datacenter that joined after a recovered primary's snapshot can still prove that it belongs.
        recovery = context.store.metadata.get(RECOVERY).value
        may_be_unknown = request.force or (recovery and not recovery.is_confirmed)
        may_exist = may_be_unknown and is_datacenter(target)
        if not (may_exist or tokens or invitations or target in known | _named_in(record)):
            return Removal(
                f"there is no datacenter {target[:64]!r}: choose one of {_listed(known)}. If the"
                " primary has returned to a state from before it joined, add -force"
            )
        cut_off = record.roles.topology.cut_off([target])
        if (stranded := record.roles.outbound_only.intersection(cut_off)) and not request.force:
            return Removal(
                f"{target} is the last relay of the outbound-only {_listed(stranded)}: first run"
                f" `proconsul federation relays {context.datacenter} {target}`, or add -force"
            )
        inspection = PromoteRequest(token=request.token, target=context.datacenter)
        if (row := context.store.acl.token_by_secret(request.token).value) and row.local:
            return Removal("a local token is not valid in other datacenters: use a global one")
        unasked = record.roles.branches | {target}  # No branch may delay the decision.
        facts = await self._query_others(unasked, methods.FEDERATION_INSPECT, inspection)
        pinged = self._gossip.listed.statuses().items()
        alive = [server.name for server, status in pinged if status is MemberStatus.ALIVE]
        servers = self._servers()
        if consul := [name for name, server in servers.items() if self._prevents(server, target)]:
            return Removal(
                f"HashiCorp Consul cannot follow a removal, and runs on {_listed(consul)}. Replace it, or"
                f" stop the servers of {target}, run `proconsul force-leave -prune NODE.{target}` for"
                " each of them, and delete their tokens"
            )
        state = context.store.federation.get(target).value
        return Removal(
            servers=tuple(name for name, server in servers.items() if server.datacenter == target),
            gateways=len(state.mesh_gateways or ()) if state else 0,
            tokens=(*tokens, *await logins_of(context, target)),
            invitations=sum(summarize(context, row).status == OPEN for row in invitations),
            unconfirmed=self._all_except(target, [*facts, *alive]),
            cut_off=cut_off,
            connections=removal_effect(context, target, cuts=self._cuts(request)),
            exposures=(*exposures(context, target), *await compute(listed_by, record, target)),
        )

    def _plan_undo(self, target: str) -> Removal:
        roles = self._context.membership.refresh().roles
        if target not in roles.removals:
            return Removal(
                f"{target[:64]!r} was not removed. Removed datacenters: {_listed(roles.removed)}"
            )
        if self._context.config.agent_ca.enabled:
            return Removal(
                f"the tokens and the signer of {target} are revoked: admit it with"
                f" `proconsul federation invite {target}`"
            )
        return Removal()

    def _cuts(self, request: RemovalRequest) -> bool:
        """Returns True if the removal ends others' connections, too. A branch's can be told apart."""
        target = request.target
        if (
            request.undo
            or request.keep_connections
            or self._context.membership.roles.is_branch(target)
        ):
            return False
        remaining = (row for row in self._servers().values() if row.datacenter != target)
        return all(server.has(Capability.BRANCHES) for server in remaining)

    async def _commit(self, target: str, *, removed: bool, cuts: bool) -> None:
        context = self._context

        def change() -> Roles:
            roles = context.membership.refresh().roles.with_removal(target, removed=removed)
            return roles.with_cutoff(target) if cuts else roles

        async with context.shared_writes.admit():
            if not context.config.identity.is_primary:
                raise DomainError("nothing was changed, because the primary has moved: try again")
            await context.membership.update_roles(change)
        log.warning(
            "an operator %s the datacenter %s", "removed" if removed else "admitted", target
        )

    def _servers(self) -> dict[str, ServerMeta]:
        """Returns the servers that have not left, by WAN name. Our own have their LAN addresses."""
        listed = {server.name: server for server in self._gossip.listed.statuses()}
        return listed | {name: server.meta for name, server in self._gossip.servers().items()}

    def _prevents(self, server: ServerMeta, target: str) -> bool:
        """Returns True for a server of Consul that would let the target in. The target itself has no say.

        Under the managed CA, the target's signer could certify such a server for a third datacenter.
        """
        if server.has(Capability.ROLE_EXCHANGE) or server.datacenter == target:
            return False
        context = self._context
        return server.datacenter == context.datacenter or not context.config.agent_ca.enabled

    def _datacenters(self) -> set[str]:
        states = {state.datacenter for state in self._context.store.federation.all().value}
        return states | {server.datacenter for server in self._servers().values()}

    def _all_except(self, target: str, confirmed: Iterable[str]) -> tuple[str, ...]:
        servers = self._servers()
        remaining = {name for name, server in servers.items() if server.datacenter != target}
        unseen = self._datacenters() - {server.datacenter for server in servers.values()}
        return tuple(sorted((remaining | unseen) - {target, *confirmed}))

    async def _query_others[RequestT, ResponseT](
        self, unasked: Container[str], method: Method[RequestT, ResponseT], request: RequestT
    ) -> dict[str, ResponseT]:
        """Returns the responses of the servers of other datacenters, without those that failed."""
        responses: dict[str, ResponseT] = {}

        async def query(name: str, server: ServerMeta) -> None:
            try:
                responses[name] = await self._exchange.call(server.destination, method, request)
            except (ProconsulError, TimeoutError) as error:
                log.warning("%s failed during a removal: server=%s error=%s", method, name, error)

        servers = self._servers().items()
        await run_concurrently(
            "removal",
            (
                query(name, s)
                for name, s in servers
                if s.has(Capability.ROLE_EXCHANGE) and s.datacenter not in unasked
            ),
        )
        return responses


def _named_in(record: Membership) -> set[str]:
    """Returns all names of datacenters, since an intruder may have invented one in any kind of row."""
    names = {*record.roles.removals, *record.roles.primaries, *record.datacenters}
    names.update(record.roles.branches, record.roles.reachabilities or ())
    names.update(signer.datacenter for signer in record.trust.signers)
    return names.union(machine.datacenter for machine in record.machines.values())


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names)[:NAMES_MAX]) or "none"


def removal(
    context: ServerContext, gossip: ServerGossip, exchange: RoleExchange, sites: SiteRoster
) -> Subsystem:
    """Returns the subsystem. The server itself runs `keep_out`, which needs its port."""
    remove = _Removals(context, gossip, exchange, sites).remove
    return Subsystem(
        [Endpoint(methods.FEDERATION_REMOVE, Cost.WRITE, remove)],
        leader_routines={"removal": partial(purge_forever, context)},
    )
