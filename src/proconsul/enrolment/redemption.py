"""`Invitation.Redeem`: admits a machine by its invitation, and equips it (docs/design/certificates.md).

The holder of an invitation to a branch may be hostile, and so may that branch's servers.

The datacenter's leader checks the name against gossip and the catalog, ignoring case, and the membership
record reserves it before the machine starts. Replacing a dead server or gateway needs an invitation for that
role. A node that gossip reports as failed can be replaced, even if it is only rebooting or cut off. After a
promotion, so can an enrolled replacement that has not started yet. A server that would find no leader is
refused before it uses its invitation.

While a datacenter does not respond, its new clients are refused. Servers and gateways are admitted, since it
may need them to recover. Their names are then checked only against enrolled machines.

A client's certificate has none of the addresses that it claims. Every machine gets the gossip key, and a DNS
token that reads the catalog.
"""

import asyncio
import logging
from collections import defaultdict
from functools import partial
from typing import NamedTuple

from proconsul.domain.catalog.kubernetes import CLUSTER
from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment.machines import (
    EDGE,
    SSH,
    Enrolment,
    Machine,
    Site,
)
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.enrolment import (
    founding,
    invitation_rules,
    invitations,
    issuer,
    provisioning,
    roles,
    tokens,
)
from proconsul.enrolment.edge_role import check_edge
from proconsul.enrolment.predecessors import check_successor
from proconsul.enrolment.refusals import RefusedMachines
from proconsul.enrolment.sites import Sites
from proconsul.enrolment.ssh_role import check_entrance
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.util.throttle import Throttle, TokenBucket

log = logging.getLogger("proconsul.enrolment")

BRANCH_ATTEMPTS_PER_S = 1.0
BRANCH_ATTEMPTS_BURST = 30
BRANCH_TIMEOUT_S = 5.0
"""How long an enrolment waits for a branch in total. A promotion has to wait for the enrolment."""


class _Approval(NamedTuple):
    """The result of all checks."""

    invitation: inv.Invitation
    machine: Machine
    roster: provisioning.Roster
    certificate: str
    former: ListedMachine | None
    """The machine's present row, if it changes its roles."""


class Redemption:
    """Redeems invitations. `lock` serialises enrolments, since machines may compete for a name."""

    def __init__(
        self, context: ServerContext, sites: Sites, lock: asyncio.Lock, refused: RefusedMachines
    ) -> None:
        self._refused = refused
        self._context = context
        self._sites = sites
        self._lock = lock
        self._refusals = Throttle()
        self._attempts = defaultdict[str, TokenBucket](
            partial(TokenBucket, BRANCH_ATTEMPTS_PER_S, BRANCH_ATTEMPTS_BURST)
        )
        """The rate by branch. Repeating an enrolment costs no use of the invitation, but causes writes."""
        context.membership.forget_removed_in(self._attempts)

    async def redeem(self, request: inv.RedeemRequest, call: Call) -> Enrolment:
        """Enrols a machine. Raises `EnrolmentRefusedError`, or `DomainError` if it should try again."""
        invitation = None
        try:
            request.applicant.validate()
            invitation = invitations.authorize(self._context, request)
            sender = self._context.datacenter if self._context.is_branch else call.branch
            invitation_rules.check_branch(
                self._context.membership.roles, invitation, request.applicant, sender
            )
            if issuer.is_other_branch(self._context, invitation.datacenter):
                site = await self._consult_branch(invitation.datacenter, request)
            else:
                site = await self._sites.look_up(invitation.datacenter, request.applicant.node)
            async with self._lock:
                # The writes of an abandoned enrolment may still be in flight.
                await self._context.barrier()
                enrolment = await self._enrol(request, site)
        except EnrolmentRefusedError as error:
            if invitation:
                self._refused.note(invitation.id, request.applicant, str(error))
            if self._refusals.take(asyncio.get_running_loop().time()) is not None:
                log.warning("%s", error)
            raise
        self._refused.note_success(invitation.id, request.applicant.node)
        return enrolment

    async def _consult_branch(self, branch: str, request: inv.RedeemRequest) -> Site:
        """Makes all calls to a branch before the lock is taken, so that it cannot delay other machines."""
        if not self._attempts[branch].take(asyncio.get_running_loop().time()):
            raise DomainError(f"too many machines are joining {branch}: try again")
        async with asyncio.timeout(BRANCH_TIMEOUT_S):
            site = await self._sites.look_up(branch, request.applicant.node)
            if request.applicant.proof and (former := (await self._approve(request, site)).former):
                await roles.free_vote(self._context, former, request.applicant.roles)
        return site

    async def _approve(self, request: inv.RedeemRequest, site: Site) -> _Approval:
        """Makes all checks, and writes nothing."""
        context = self._context
        applicant = request.applicant
        datacenter = site.datacenter
        invitation = invitations.authorize(context, request)
        listed = await roles.proven_machine(context, request)
        invitation_rules.check_roles(invitation, applicant.roles, roles.held_roles(listed))
        is_branch = context.membership.roles.is_branch(datacenter)
        for role, check in (EDGE, check_edge), (SSH, check_entrance):
            is_new = role in applicant.roles and role not in roles.held_roles(listed)
            if is_new and (refusal := check(context, datacenter, is_branch=is_branch)):
                raise EnrolmentRefusedError(refusal.reason)
        tokens.check_cluster_token(context.membership.ledger, datacenter, applicant.cluster_token)
        certificate, key_hash = provisioning.sign(context, datacenter, applicant)
        if listed and listed != context.membership.current.machine(
            datacenter, applicant.node, key_hash
        ):
            raise EnrolmentRefusedError("a machine can change only its own roles")
        invitation_rules.check_uses(
            context.membership.refresh(), invitation, applicant.node, key_hash
        )
        if invitation.replaces:
            check_successor(
                context.membership.current, invitation.replaces, applicant.node, key_hash
            )
        roster = provisioning.Roster.for_node(
            context.membership.current,
            datacenter,
            applicant.node,
            [use for row in invitations.invitations_to(context, datacenter) for use in row.uses],
        )
        machine = provisioning.plan(
            applicant,
            key_hash,
            site,
            roster,
            permitted_roles=invitation.roles,
            founders=invitation.servers,
            now_ns=context.unix_ns(),
        )
        former = listed if listed and listed.roles != machine.roles else None
        if former:
            invitation_rules.check_reuse(context.membership.refresh(), invitation, former)
            roles.check_date(former)
            roles.check_dropped_roles(context.membership.current, former, machine.roles)
        return _Approval(
            invitation=invitation,
            machine=machine,
            roster=roster,
            certificate=certificate,
            former=former,
        )

    async def _enrol(self, request: inv.RedeemRequest, site: Site) -> Enrolment:
        """Checks and equips a machine. The invitation's use is counted before any token exists."""
        context = self._context
        applicant = request.applicant
        datacenter = site.datacenter
        invitation, machine, roster, certificate, former = await self._approve(request, site)
        if machine.bootstrap_expect and not site.has_started:
            founding.check_founder(await invitations.record_gap(context), invitation)
        if former and not issuer.is_other_branch(context, datacenter):
            await roles.free_vote(context, former, machine.roles)
        await invitations.count_use(context, request, machine)
        result = await provisioning.provision(
            context,
            machine=machine,
            site=site,
            roster=roster,
            certificate=certificate,
            invitation=invitation,
            cluster_token=applicant.cluster_token,
        )
        if applicant.cluster_token:
            await tokens.create_cluster_token(context, datacenter, applicant.cluster_token)
            result.tokens[CLUSTER] = applicant.cluster_token
        log.info(
            "enrolled a machine: node=%s datacenter=%s roles=%s address=%s invitation=%s",
            machine.node, datacenter, ",".join(machine.roles), machine.address[0], invitation.id,
        )  # fmt: skip
        return result
