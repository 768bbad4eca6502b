"""Grants service names to machines, and withdraws them (docs/design/certificates.md)."""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress

from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.agent_ca import UnmanagedError
from proconsul.domain.enrolment.grants import (
    Grant,
    GrantRequest,
    check_grantable,
    check_names,
)
from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.enrolment.machines import Machine
from proconsul.domain.errors import DomainError, GrantRefusedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation
from proconsul.domain.federation.served_devices import networks_of
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.enrolment import branch_grants, issuer, tokens
from proconsul.enrolment.devices import naming
from proconsul.enrolment.invitation_rules import granted_by
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.enrolment")

BRANCH_TIMEOUT_S = 3.0


def check_servers(context: ServerContext) -> None:
    """Raises `GrantRefusedError` without the managed CA, or beside a server of Consul."""
    if not context.config.agent_ca.enabled:
        raise GrantRefusedError(str(UnmanagedError(context.datacenter)))
    if problem := context.replicas.refusal_anywhere(Capability.GRANTS, "does not know grants"):
        raise GrantRefusedError(problem.reason)


def select_machines(
    record: Membership, request: GrantRequest, devices: Collection[str] = ()
) -> list[ListedMachine]:
    """Returns the active machines whose grants a request changes. Raises `GrantRefusedError`.

    `devices` are the declared ones of their site, which can be withdrawn without a grant.
    """
    name = f"{request.target}/{request.node}"[:128]
    holders = (
        record.members(request.target, request.node) if request.target and request.node else []
    )
    if not holders and record.roles.is_branch(request.node):
        raise GrantRefusedError(
            f"{request.node} is a branch: add -branch, or name a machine as {request.node}/NODE"
        )
    if not holders:
        raise GrantRefusedError(f"no machine {name!r} is active: see `proconsul machines list`")
    for service in request.services if request.withdraw else ():
        if service not in devices and not any(
            record.grant(machine.enrolment_id, service, machine.datacenter).changes
            for machine in holders
        ):
            raise GrantRefusedError(
                f"{service} was not granted to {name}: see `proconsul machines list`"
            )
    return holders


async def change(context: ServerContext, request: GrantRequest, call: Call) -> list[str]:
    """`Machines.Grant`. Returns the names that the machine or branch has afterwards."""
    call.authorizer.require("acl:write")
    if request.to_branch:
        return await branch_grants.change(context, request)
    issuer.check_target(context, request.target)
    if request.of_devices:
        return await _change_networks(context, request)
    if not request.withdraw:
        check_servers(context)
    check_names(request.services)
    record = context.membership.refresh()
    devices = context.store.config_entries.devices(request.target).names
    holders = select_machines(record, request, devices)
    if not request.withdraw:
        held = record.granted(request.target).get(holders[0].enrolment_id, ())
        declared = naming.declared_elsewhere(context, request.target, holders[0])
        naming.refuse_declared(set(request.services).difference(held), declared)
    for machine in holders:
        await _commit(
            context,
            machine,
            request.services,
            is_active=not request.withdraw,
            cuts=not request.keep_connections,
        )
    await tokens.reconcile(context)
    if issuer.is_other_branch(context, request.target):
        await _repeat_in_branch(context, request)
    return context.membership.current.granted(request.target).get(holders[0].enrolment_id, [])


async def _change_networks(context: ServerContext, request: GrantRequest) -> list[str]:
    """Names a machine to serve declared devices, or ends that. Returns its networks afterwards."""
    naming.check_centre(context)
    record = context.membership.refresh()
    machine = select_machines(record, request)[0]
    networks = () if request.withdraw else naming.checked_networks(context, request.networks)
    if not (networks or f"{machine.datacenter}/{machine.node}" in record.device_grants):
        raise GrantRefusedError(
            f"{machine.node} was not named to serve devices: see `proconsul machines devices"
            f" {machine.datacenter}`"
        )
    if networks != networks_of(record, machine) or request.withdraw:
        await naming.assign(context, machine, networks)
    return list(networks)


async def _repeat_in_branch(context: ServerContext, request: GrantRequest) -> None:
    """Sends a grant to its branch, for an immediate `services add`. Otherwise the record brings it."""
    with suppress(ProconsulError, TimeoutError):
        async with asyncio.timeout(BRANCH_TIMEOUT_S):
            await context.call_datacenter(methods.MACHINES_GRANT, request.target, request)


async def redeem(context: ServerContext, invitation: Invitation, machine: Machine) -> None:
    """Grants an invitation's names to its machine. Repeating a join undoes no withdrawal."""
    record = context.membership.refresh()
    listed = record.machine(invitation.datacenter, machine.node, machine.key_hash)
    if listed is None:
        return
    # An entry may have declared one of the names since the invitation was created.
    taken = naming.declared_elsewhere(context, listed.datacenter, None).keys() & invitation.services
    new = [
        name
        for name in granted_by(record, invitation)
        if not record.grant(machine.accessor_id, name, invitation.datacenter).changes
        and name not in taken
    ]
    if new:
        await _commit(context, listed, new, is_active=True)
    await naming.redeem(context, invitation, listed)


def grant_updates(
    ledger: TokenLedger,
    machine: ListedMachine,
    services: Collection[str],
    *,
    is_active: bool,
    now_s: int,
    cuts: bool = True,
) -> list[Grant | Revocation]:
    """Returns the updates that grant or withdraw names. Raises `GrantRefusedError` for too many.

    A withdrawal ends open connections if `cuts` is True.
    """
    record = ledger.record
    owner = machine.enrolment_id
    if is_active:
        check_grantable(services)
        try:
            check_names({*services, *record.granted(machine.datacenter).get(owner, ())})
        except DomainError as error:
            raise GrantRefusedError(str(error)) from None
    known = (record.grant(owner, name, machine.datacenter) for name in services)
    if is_active:
        return [row.switched(is_active=True) for row in known]
    grants = (row.withdrawn(now_s, cuts=cuts) for row in known)
    return [*grants, *ledger.withdrawn(machine, services, now_s)]


async def _commit(
    context: ServerContext,
    machine: ListedMachine,
    services: Collection[str],
    *,
    is_active: bool,
    cuts: bool = True,
) -> None:
    """Grants or withdraws names, on the leader. Raises `GrantRefusedError` for too many."""
    membership = context.membership
    membership.refresh()
    now_s = context.unix_ns() // 10**9
    updates = grant_updates(
        membership.ledger, machine, services, is_active=is_active, now_s=now_s, cuts=cuts
    )
    await membership.commit(*updates, about=machine.datacenter)
    log.info(
        "%s service names: datacenter=%s node=%s services=%s",
        "granted" if is_active else "withdrew", machine.datacenter, machine.node, ",".join(services),
    )  # fmt: skip
