"""Lists, revokes and retires machines. The leader of any datacenter answers, so none needs the primary.

A revocation is a few rows of the membership record. Every server enforces them as soon as it has them.
"""

import asyncio
import logging
from copy import replace
from functools import partial

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.catalog.types import CRITICAL
from proconsul.domain.enrolment.agent_ca import UnmanagedError
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.domain.enrolment.retirement import RetirementResult, RetireRequest
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation import machines as m
from proconsul.domain.federation.exclusions import service_revocations, sparing
from proconsul.domain.federation.membership_rows import RETIRED, ListedMachine, Revocation, Revoked
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment import issuer, tokens
from proconsul.enrolment.agent_ca.listing import revocations_of
from proconsul.federation.membership import withdrawal
from proconsul.federation.membership.contacts import list_contacts
from proconsul.federation.membership.pruning import prune_forever
from proconsul.federation.membership.retirement import retire_forever
from proconsul.federation.membership.spread import RecordSpreader
from proconsul.federation.primary.removal.connections import revocation_effect
from proconsul.federation.primary.removal.exposures import machine_exposures
from proconsul.federation.states.recorded import recorded_state
from proconsul.gossip.core.serf import MemberStatus
from proconsul.pki.token_claims import verify_retirement
from proconsul.raft.core.membership import voters
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.subsystem import Subsystem
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.federation")

WITHDRAW_S = 5.0
SPREAD_S = 3.0
SERVERS_TO_LOSE_ONE = 3


class _Machines:
    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        network: ServerNetwork,
        resolver: TokenResolver,
        spreader: RecordSpreader,
    ) -> None:
        self._context = context
        self._membership = context.membership
        self._sites = spreader.sites
        self._resolver = resolver
        self._spreader = spreader
        self._raft = raft
        self._network = network
        self._withdrawing = asyncio.Lock()
        """Each withdrawal has to count the voters that the previous one has left."""
        self._revoking = asyncio.Lock()
        """Two concurrent revocations or retirements might otherwise take the last two servers or gateways."""

    async def list_all(self, _request: DCSpecificRequest, call: Call) -> m.MachineList:
        call.authorizer.require("operator:read")
        record = self._membership.refresh()
        rows = await compute(m.summarize_all, record)
        return m.MachineList(
            machines=rows,
            managed=self._context.config.agent_ca.enabled,
            branch_services=record.roles.granted_names,
            branches=tuple(sorted(record.roles.branches)),
        )

    async def withdraw(self, request: m.RevokeRequest, call: Call) -> str:
        call.authorizer.require("operator:write")
        refusal = await self._withdraw(request)
        return refusal.reason if refusal else ""  # The response on the wire is a string.

    async def _withdraw(self, request: m.RevokeRequest) -> Refusal | None:
        async with self._withdrawing:
            return await withdrawal.withdraw(self._context, self._raft, self._network, request)

    async def retire(self, request: RetireRequest, _call: Call) -> RetirementResult:
        """Ends the key and the tokens of the machine that has signed the request. It may be repeated.

        Unlike a revocation, it closes no connections, and replaces no signers. The primary's last server
        stays listed, because its disk may be the only copy of the federation's state.
        """
        context = self._context
        sender = await compute(verify_retirement, request)
        async with self._revoking:
            record = self._membership.refresh()
            machine = record.machine(context.datacenter, sender.name.node, sender.key_id)
            if machine is None:
                raise PermissionDeniedError(
                    f"this key is not that of a machine of {context.datacenter}"
                )
            if not record.is_active(machine, context.datacenter):
                return RetirementResult(is_retired=True)
            if original := self._other_address(machine, request.address):
                reason = f"this machine is a copy of {machine.node}, which runs at {original}"
                return RetirementResult(f"{reason}: first stop its agent", is_copy=True)
            is_last = self._is_only_voter(machine) and (request.may_be_last or request.force)
            if not is_last and (objection := await self._let_go(machine, request)):
                return RetirementResult(objection.reason)
            stays_listed = request.may_be_copy or (is_last and context.config.identity.is_primary)
            if request.dry_run or stays_listed:
                return RetirementResult()
            await self._commit_retirement(machine)
        failures = await self._spreader.failures(SPREAD_S)
        # Nobody is left here to tell the primary later.
        return RetirementResult(
            is_retired=not (is_last and failures.get(context.primary.datacenter))
        )

    def _other_address(self, machine: ListedMachine, claimed: str) -> str:
        """Returns where gossip shows the machine as alive, unless that is the `claimed` address."""
        addresses = {
            host_port(member.address)
            for member in self._network.gossip.lan.members()
            if member.name.lower() == machine.node and member.status is MemberStatus.ALIVE
        }
        return "" if claimed in addresses else min(addresses, default="")

    def _is_only_voter(self, machine: ListedMachine) -> bool:
        is_own = machine.node == self._context.config.identity.node_name.lower()
        return is_own and len(voters(self._raft.configuration()[0])) == 1

    async def _let_go(self, machine: ListedMachine, request: RetireRequest) -> Refusal | None:
        release = m.RevokeRequest(
            target=machine.datacenter,
            node=machine.node,
            force=request.force,
            dry_run=request.dry_run,
        )
        return await self._release(machine, release, needs_gateway=bool(self._sites.others()))

    async def _commit_retirement(self, machine: ListedMachine) -> None:
        now_s = self._context.unix_ns() // 10**9
        await self._membership.commit(
            Revocation(Revoked.MACHINE, machine.enrolment_id, now_s, RETIRED),
            *cluster_tokens.revocations_for(self._membership.current, machine, now_s),
        )
        log.info("a machine has retired itself: node=%s", machine.node)

    async def revoke(self, request: m.RevokeRequest, call: Call) -> m.RevocationReport:
        """It may be repeated, to learn which datacenters have confirmed since."""
        target = request.target.lower() or self._context.datacenter
        request = replace(request, target=target, node=request.node.lower())
        await self._authorize(request, call)
        async with self._revoking:
            if not (rows := self._select(request)):
                return m.RevocationReport(self._unknown(request))
            holders = self._membership.current.members(target, request.node)
            # The vote and the gateway under a name are those of its latest holder.
            is_latest = max(holders, key=lambda row: row.enrolled_s, default=None) in rows
            if is_latest and (objection := await self._release(rows[0], request)):
                return m.RevocationReport(f"{objection}, or repeat this with -force")
            used = self._membership.current.invitations_of(rows[0])
            invitations = [] if request.keep_invitation else sorted(used)
            if not request.dry_run:
                await self._commit(rows, invitations, cuts=not request.keep_connections)
        failures = {} if request.dry_run else await self._spreader.failures()
        failed = {name: failure.reason for name, failure in failures.items() if failure}
        offline = self._membership.roles.often_offline.intersection(failed) - {target}
        return m.RevocationReport(
            machine=m.summarize(self._membership.current, rows),
            closed_invitation=", ".join(invitations),
            confirmed=tuple(name for name, failure in failures.items() if not failure),
            unconfirmed={name: reason for name, reason in failed.items() if name not in offline},
            offline=tuple(sorted(offline)),
            arrival=None if request.dry_run else self._sites.report_calls(failures),
            exposures=tuple(machine_exposures(self._context, rows[0])),
            connections=revocation_effect(
                self._context, rows[0], cuts=not request.keep_connections
            ),
        )

    async def _authorize(self, request: m.RevokeRequest, call: Call) -> None:
        """A local token, or a policy for this datacenter only, gives no power over another one."""
        context = self._context
        issuer.check_target(context, request.target)
        authorizers = [call.authorizer]
        if request.target != context.datacenter:
            authorizers.append(
                await self._resolver.resolve_in(request.target, request.token, default_allow=False)
            )
        for authorizer in authorizers:
            authorizer.require("operator:write")
            authorizer.require("acl:write")

    def _select(self, request: m.RevokeRequest) -> list[ListedMachine]:
        """Returns the keys of all present holders of the name, or else those of the last one."""
        record = self._membership.refresh()
        found = [
            rows
            for rows in m.enrolments(record)
            if (rows[0].datacenter, rows[0].node) == (request.target, request.node)
            and any(row.key_id.startswith(request.key) for row in rows)
        ]
        present = [rows for rows in found if any(map(record.is_active, rows))]
        return [row for rows in present or found[-1:] for row in rows]

    def _unknown(self, request: m.RevokeRequest) -> str:
        if not self._context.config.agent_ca.enabled:
            return str(UnmanagedError(self._context.datacenter))
        name = f"{request.target}/{request.node}"[:128]
        key = " with this key" * bool(request.key)
        return f"no machine {name!r} is listed{key}: see `proconsul machines list`"

    async def _release(
        self, machine: ListedMachine, request: m.RevokeRequest, *, needs_gateway: bool = True
    ) -> Refusal | None:
        """Frees a server's vote. Unless forced, it returns instead why the datacenter needs the machine."""
        name = machine.node
        datacenter = machine.datacenter
        servers = {
            listed.node
            for listed in self._membership.current.members(datacenter)
            if listed.is_server
        }
        if not request.force and servers == {name}:
            return Refusal(
                f"{name} is the last server of {datacenter}: first add another, or give the datacenter up"
                f" with `proconsul federation remove {datacenter}`"
            )
        is_gateway = needs_gateway and GATEWAY in machine.roles
        if not request.force and is_gateway and not self._has_other_gateway(machine):
            return Refusal(
                f"{datacenter} has no other working gateway: first add one with `proconsul federation"
                f" invite -role gateway {datacenter}`"
            )
        objection = await self._free_vote(request, len(servers)) if machine.is_server else None
        return None if request.force else objection

    def _has_other_gateway(self, machine: ListedMachine) -> bool:
        record = self._membership.current
        datacenter = machine.datacenter
        state = (
            recorded_state(record, datacenter)
            or self._context.store.federation.get(datacenter).value
        )
        healthy = {
            row.node.node.lower()
            for row in (state and state.mesh_gateways) or ()
            if all(check.status != CRITICAL for check in row.checks or ())
        }
        return any(listed.node in healthy - {machine.node} for listed in record.members(datacenter))

    async def _free_vote(self, request: m.RevokeRequest, servers: int) -> Refusal | None:
        if request.target == self._context.datacenter:
            return await self._withdraw(request)
        try:
            async with asyncio.timeout(WITHDRAW_S):
                reason = await self._context.call(
                    methods.MACHINES_WITHDRAW, replace(request, datacenter=request.target)
                )
                return Refusal(reason) if reason else None
        except (ProconsulError, TimeoutError) as error:
            if servers >= SERVERS_TO_LOSE_ONE:
                return None
            return Refusal(
                f"{request.target} would lose its quorum, because it cannot be asked to take"
                f" {request.node} out of Raft ({str(error) or 'timeout'}): run this command there"
            )

    async def _commit(
        self, rows: list[ListedMachine], invitations: list[str], *, cuts: bool
    ) -> None:
        record = self._membership.refresh()
        now_s = self._context.unix_ns() // 10**9
        pending = [
            machine
            for machine in rows
            if not (
                record.revocation(Revoked.KEY, machine.key_id, machine.datacenter)
                and record.revocation(Revoked.MACHINE, machine.enrolment_id, machine.datacenter)
            )
        ]
        revocations = [] if cuts else [sparing(machine) for machine in pending]
        for machine in pending:
            revocations += revocations_of(record, machine, now_s, m.REVOKED)
            # Its own datacenter knows all names, but may be cut off.
            if not record.roles.is_branch(machine.datacenter):
                names = record.granted().get(machine.enrolment_id, ())
                revocations += service_revocations(machine.enrolment_id, names, now_s)
        revocations += (Revocation(Revoked.INVITATION, used, now_s) for used in invitations)
        await self._membership.commit(*revocations, about=rows[0].datacenter)
        await tokens.reconcile(self._context)
        if pending:
            log.warning(
                "an operator revoked a machine: datacenter=%s node=%s",
                rows[0].datacenter,
                rows[0].node,
            )


def machines(
    context: ServerContext,
    raft: RaftNode,
    network: ServerNetwork,
    resolver: TokenResolver,
    spreader: RecordSpreader,
) -> Subsystem:
    """Returns the subsystem."""
    handlers = _Machines(context, raft=raft, network=network, resolver=resolver, spreader=spreader)

    def stay_here(request: RetireRequest) -> RetireRequest:
        """Callers without a certificate must not reach other datacenters."""
        return replace(request, datacenter=context.datacenter, token="")

    routines = {"revoked-nodes": partial(withdrawal.deregister_forever, context)}
    if context.config.agent_ca.enabled:
        routines["record-pruning"] = partial(prune_forever, context)
        routines["pruned-nodes"] = partial(withdrawal.deregister_pruned_forever, context)
        routines["absent-machines"] = partial(retire_forever, context, network.gossip.lan)
    return Subsystem(
        [
            Endpoint(methods.MACHINES_LIST, Cost.ROWS, handlers.list_all),
            Endpoint(
                methods.MACHINES_CONTACTS,
                Cost.ROWS,
                partial(list_contacts, context, network.gossip),
            ),
            Endpoint(methods.MACHINES_REVOKE, Cost.WRITE, handlers.revoke),
            Endpoint(
                methods.MACHINES_RETIRE, Cost.WRITE, handlers.retire, stay_here, needs_token=False
            ),
            Endpoint(methods.MACHINES_WITHDRAW, Cost.WRITE, handlers.withdraw),
        ],
        partial(withdrawal.deregister_revoked, context),
        leader_routines=routines,
    )
