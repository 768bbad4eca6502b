"""Creates and stores invitations, and applies `invitation_rules` to them (docs/design/certificates.md)."""

import asyncio
import hmac
import logging
import secrets
from collections.abc import Iterator
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.branch_config.withheld import new_branch_warnings
from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment.grants import check_names
from proconsul.domain.enrolment.machines import (
    CLIENT,
    EDGE,
    GATEWAY,
    ROLES,
    SERVER,
    SSH,
    Machine,
    Site,
    describe_roles,
)
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.federation.recovery import RecordGap
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from proconsul.domain.system_metadata import Record
from proconsul.enrolment import founding, predecessors
from proconsul.enrolment import invitation_rules as rules
from proconsul.enrolment.admission import check_trust, is_new, suggest_names
from proconsul.enrolment.devices import naming
from proconsul.enrolment.edge_role import check_edge
from proconsul.enrolment.provisioning import trusted_roots
from proconsul.enrolment.sites import primary_gateways, sole_bare_address
from proconsul.enrolment.ssh_role import check_entrance
from proconsul.pki.pins import invitation_pins, pin_of
from proconsul.server.context import ServerContext
from proconsul.server.timers.expiry import ExpiryClock

log = logging.getLogger("proconsul.enrolment")

INVITATIONS = Record("invitation", inv.Invitation)
INVITATIONS_MAX = 1000
"""Each enrolment reads all invitations."""
KEPT_NS = 24 * inv.HOUR_NS
"""How long an invitation is listed after it has expired."""
REAP_S = 600.0
SECRET_BYTES = 32
USUAL_SERVERS = 3
USUAL_GATEWAYS = 2


def invitations_to(context: ServerContext, datacenter: str) -> list[inv.Invitation]:
    """Returns the invitations to a datacenter, whatever their status."""
    rows = context.store.metadata.all(INVITATIONS).value
    return [row for row in rows if row.datacenter == datacenter]


def is_invited(context: ServerContext, datacenter: str) -> bool:
    """Returns True if an invitation to the datacenter is neither revoked nor expired."""
    record = context.membership.current
    return any(
        rules.find_invalidity(record, row, pins=row.pins, now_ns=context.unix_ns()) is None
        for row in invitations_to(context, datacenter)
    )


async def record_gap(context: ServerContext) -> RecordGap:
    """Returns whether the record may lack datacenters since a recovery. Raises Raft's errors."""
    return await founding.note_gap(context, lambda: context.store.metadata.all(INVITATIONS).value)


async def create(
    context: ServerContext, request: inv.InviteRequest, site: Site, admitting: Roles
) -> inv.InviteResponse:
    """Stores an invitation and the `admitting` roles. Raises `DomainError` if no machine could use it."""
    if context.groups.find(site.datacenter):
        raise DomainError(
            f"{site.datacenter} is a group of datacenters: choose another name, or first run"
            f" `proconsul config delete -kind datacenter-group -name {site.datacenter}`"
        )
    predecessor = _predecessor(context, request) if request.replaces else None
    wanted = request.roles or (predecessor.roles if predecessor else ())
    roles = tuple(role for role in ROLES if role in wanted) or (SERVER, GATEWAY)
    pins = tuple(map(pin_of, trusted_roots(context)))
    is_branch = admitting.is_branch(site.datacenter)
    _check_entry_roles(context, site.datacenter, roles, is_branch=is_branch)
    _check_usable(context, request, roles, site)
    networks = request.device_networks and naming.checked_networks(context, request.device_networks)
    if not is_branch:
        declared = naming.declared_elsewhere(context, site.datacenter, None)
        naming.refuse_declared(request.services, declared)
    if SERVER in roles and not site.has_started:
        gap = await record_gap(context)  # It must not count the new invitation as an earlier one.
        if not request.servers:
            founding.check_new_datacenter(context, gap, site.datacenter)
    record = context.membership.current
    check_trust(record, request, site)
    servers = (request.servers or 1) if SERVER in roles and not site.has_started else 0
    gateways = primary_gateways(context, site.datacenter, admitting.topology)
    line = inv.InvitationLine(
        secret=secrets.token_urlsafe(SECRET_BYTES),
        pins=pins,
        datacenter=site.datacenter,
        domain=context.config.identity.domain.rstrip("."),
        roles=roles,
        primary_datacenter=context.datacenter,
        gateways=() if context.is_branch else gateways,
        servers=site.rpc_addresses,
        node=request.replaces,
    )
    invitation = inv.Invitation(
        secret_hash=inv.hash_secret(line.secret),
        datacenter=site.datacenter,
        roles=roles,
        uses_max=1
        if predecessor
        else request.uses or _usual_uses(roles, servers, is_branch=is_branch),
        servers=servers,
        expires_ns=context.unix_ns() + (request.ttl_ns or inv.HOUR_NS),
        pins=pins,
        epoch=admitting.latest.epoch,
        incarnation=admitting.incarnation(site.datacenter),
        services=tuple(sorted(set(request.services))),
        retire_after_s=(request.retire_after_ns or 0) // 10**9,
        replaces=predecessor,
        device_networks=networks,
    )
    warnings = tuple(_warnings(context, request, site, admitting, invitation))
    await context.update_record(INVITATIONS, lambda _: invitation, invitation.id)
    await _revoke_planted(context, site.datacenter)
    await context.membership.commit(admitting)
    log.info(
        "created an invitation: id=%s datacenter=%s roles=%s uses=%d",
        invitation.id, site.datacenter, ",".join(roles), invitation.uses_max,
    )  # fmt: skip
    return inv.InviteResponse(
        summarize(context, invitation),
        line.encode(),
        warnings,
        new=is_new(record, site),
        trust=inv.BRANCH if is_branch else inv.FULL,
        declared=predecessor.services if predecessor else (),
    )


def _usual_uses(roles: tuple[str, ...], servers: int, *, is_branch: bool) -> int:
    """Returns the default number of uses. `servers` is how many a new datacenter awaits, or 0.

    Most branches are one machine, so a spare use would stay open for anybody who has seen the line.
    """
    if is_branch or SERVER not in roles:
        return 1
    return max(servers, USUAL_SERVERS) + USUAL_GATEWAYS


def _predecessor(context: ServerContext, request: inv.InviteRequest) -> inv.Predecessor:
    """Returns the machine to replace. Raises `DomainError` if its successor could not join."""
    record = context.membership.refresh()
    found = predecessors.find_predecessor(record, request.target, request.replaces)
    check_names({*found.grants, *request.services})
    if context.is_branch:  # Only the centre names a machine to serve devices.
        found = replace(found, device_networks=())
    held = found.roles
    if (
        request.roles
        and record.members(request.target, found.node)
        and set(held) - {CLIENT, *request.roles}
    ):
        raise DomainError(
            f"{request.replaces} is {describe_roles(held)}: give all these roles, or leave -role out"
        )
    return found


async def _revoke_planted(context: ServerContext, datacenter: str) -> None:
    """Revokes the keys of a later incarnation, which only an intruder can have listed before it began."""
    record = context.membership.current
    now_s = context.unix_ns() // 10**9
    if datacenter not in record.roles.removed:
        return
    if planted := [
        Revocation(Revoked.KEY, machine.key_id, now_s, "listed before its datacenter was admitted")
        for machine in record.machines.values()
        if machine.datacenter == datacenter
        and machine.incarnation > record.roles.incarnation(datacenter)
    ]:
        await context.membership.commit(*planted)


def _warnings(
    context: ServerContext,
    request: inv.InviteRequest,
    site: Site,
    admitting: Roles,
    invitation: inv.Invitation,
) -> Iterator[str]:
    """Yields what an operator has to know about an invitation that is not stored yet."""
    name = site.datacenter
    if SERVER in invitation.roles:
        yield from _server_warnings(context, site, request.replaces)
    if request.uses is None and invitation.uses_max < invitation.servers:
        yield (
            f"{name} awaits {invitation.servers} servers, but this invitation admits one machine."
            " Give -uses, or invite each machine with the same -servers."
        )
    yield from naming.unserved_warnings(context, invitation)
    yield from _role_warnings(context.membership.roles, admitting, request)
    if SERVER in invitation.roles and name in admitting.outbound_only:
        yield from _address_warnings(context, name, admitting.topology)
    if name in admitting.branches - context.membership.roles.branches:
        yield from new_branch_warnings(context.store.tables.config_entries.values(), name)


def _address_warnings(context: ServerContext, name: str, topology: Topology) -> Iterator[str]:
    """Yields a warning if a move of the hub would strand the outbound-only site `name`."""
    if not context.is_branch and (address := sole_bare_address(context, topology)):
        yield (
            f"{name} will know only the address {address}, and nobody can dial it to give it a new one."
            " Give the gateway a DNS name with `proconsul setup -wan-address NAME`."
        )


def _role_warnings(before: Roles, after: Roles, request: inv.InviteRequest) -> Iterator[str]:
    """Yields what an operator has to know if the name was that of a branch."""
    name = request.target
    if name in after.branches - before.branches and not request.branch:
        yield f"{name} was a branch, and is one again. For a full member, remove it and add -full."
    if before.is_branch(name) and name in before.removed:
        yield (
            f"The old servers of {name} could pose as its new ones to a machine that joins. Unless they"
            " are erased or in your hands, run `proconsul tls ca rotate`, and then create another invitation."
            " One rotation since the removal is enough."
        )


def _server_warnings(context: ServerContext, site: Site, replaced: str) -> tuple[str, ...]:
    """Returns what an operator has to know before the invited servers join."""
    name = site.datacenter
    if name in context.membership.roles.removed:
        return (
            f"{name} was removed. Its old agents stay shut out, and our proxies still refuse the"
            " certificates of its old services. Other software may accept those until they expire."
            " Erase the old machines, unless you have done so.",
        )
    record = context.membership.current
    servers = {row.node for row in record.members(name) if row.is_server}
    if replaced and site.has_started and servers <= {replaced}:
        return (
            f"{name} has no other server. Give `setup` either -from-snapshot FILE, or -start-empty,"
            " which gives up its keys, sessions, queries and local tokens.",
        )
    if site.problem and (site.has_started or servers):
        return (
            f"{name} has servers but does not answer, and new servers will wait for them. If they are"
            " all lost, follow docs/how-to/runbooks/lost-datacenter.md.",
        )
    return ()


def _check_entry_roles(
    context: ServerContext, datacenter: str, roles: tuple[str, ...], *, is_branch: bool
) -> None:
    """Raises `DomainError` if the datacenter cannot have the edge or the SSH entrance among `roles`."""
    if EDGE in roles and (refusal := check_edge(context, datacenter, is_branch=is_branch)):
        raise DomainError(refusal.reason)
    if SSH in roles and (refusal := check_entrance(context, datacenter, is_branch=is_branch)):
        raise DomainError(refusal.reason)


def _check_usable(
    context: ServerContext, request: inv.InviteRequest, roles: tuple[str, ...], site: Site
) -> None:
    name = site.datacenter
    primary = context.datacenter
    if len(context.store.metadata.all(INVITATIONS).value) >= INVITATIONS_MAX:
        raise DomainError(
            f"there are {INVITATIONS_MAX} invitations already, and each is kept for a day after it"
            " expires: use one for many machines with -uses"
        )
    if name != primary and not primary_gateways(context, name, Topology()):
        raise DomainError(
            f"{primary} has no mesh gateway through which {name} could reach it: start one, or add"
            f" one with `proconsul federation invite -role gateway {primary}`"
        )
    if request.retire_after_ns and (
        problem := context.replicas.refusal_anywhere(Capability.PRUNING, "cannot retire machines")
    ):
        raise DomainError(problem.reason)
    if request.servers and (site.has_started or SERVER not in roles):
        raise DomainError("-servers applies only to the servers of a new datacenter: leave it out")
    exists = (
        site.has_started
        or context.membership.current.members(name)
        or any(_status(context, row) != inv.REVOKED for row in invitations_to(context, name))
    )
    if SERVER not in roles and (not exists or name in context.membership.roles.removed):
        raise DomainError(
            f"there is no datacenter {name}: correct the name, or invite its servers first."
            + suggest_names(context.membership.current, name)
        )


def summarize(context: ServerContext, invitation: inv.Invitation) -> inv.InvitationSummary:
    """Returns what operators may see of an invitation."""
    status = _status(context, invitation)
    record = context.membership.refresh()
    users = rules.users_of(record, invitation)
    is_used = status == inv.OPEN and len(users) >= invitation.uses_max
    return inv.InvitationSummary(
        id=invitation.id,
        datacenter=invitation.datacenter,
        roles=invitation.roles,
        uses=invitation.uses_max,
        servers=invitation.servers,
        nodes=tuple(node for node, _ in users),
        expires=rules.format_expiry(invitation),
        status=inv.USED if is_used else status,
        services=rules.granted_by(record, invitation),
        replaces=invitation.replaces.node if invitation.replaces else "",
        device_networks=naming.invited_networks(record, invitation),
    )


def _invalidity(context: ServerContext, invitation: inv.Invitation) -> rules.Invalidity | None:
    def pins() -> Iterator[bytes]:
        yield from invitation_pins(trusted_roots(context))

    record = context.membership.refresh()
    return rules.find_invalidity(record, invitation, pins=pins(), now_ns=context.unix_ns())


def _status(context: ServerContext, invitation: inv.Invitation) -> str:
    invalidity = _invalidity(context, invitation)
    return invalidity.status if invalidity else inv.OPEN


def authorize(context: ServerContext, request: inv.RedeemRequest) -> inv.Invitation:
    """Returns the valid invitation that has this secret. Raises `EnrolmentRefusedError`."""
    digest = inv.hash_secret(request.secret)
    invitation = context.store.metadata.get(INVITATIONS, digest[: inv.ID_CHARS]).value
    if invitation is None or not hmac.compare_digest(invitation.secret_hash, digest):
        role = "branch" if context.is_branch else "primary"
        raise EnrolmentRefusedError(
            f"the {role}, {context.datacenter}, does not know this invitation. It has expired, or"
            f" was created before the primary changed: {rules.REMEDY}"
        )
    if invalidity := _invalidity(context, invitation):
        raise EnrolmentRefusedError(
            f"the invitation {invitation.id} {invalidity.reason}: {rules.REMEDY}"
        )
    return invitation


async def count_use(context: ServerContext, request: inv.RedeemRequest, machine: Machine) -> None:
    """Records the machine atomically, once for each name and key. Raises `EnrolmentRefusedError`."""

    def add(_: inv.Invitation | None) -> inv.Invitation:
        invitation = authorize(context, request)
        if machine in invitation.uses:
            return invitation
        rules.check_uses(context.membership.refresh(), invitation, machine.node, machine.key_hash)
        own = machine.node, machine.key_hash
        others = (row for row in invitation.uses if (row.node, row.key_hash) != own)
        return replace(invitation, uses=(*others, machine))

    await context.update_record(INVITATIONS, add, authorize(context, request).id)


async def revoke(context: ServerContext, invitation_id: str) -> bool:
    """Revokes an invitation. Returns False if there is none with this ID."""
    revoked = await context.update_record(
        INVITATIONS, lambda old: old and replace(old, is_revoked=True), invitation_id
    )
    if revoked is not None:
        await record_revocations(context)
        log.info("revoked an invitation: id=%s", revoked.id)
    return revoked is not None


async def record_revocations(context: ServerContext) -> None:
    """Adds the revoked invitations to the membership record."""
    record = context.membership.refresh()
    now_s = context.unix_ns() // 10**9
    if rows := [
        Revocation(Revoked.INVITATION, row.id, now_s)
        for row in context.store.metadata.all(INVITATIONS).value
        if row.is_revoked and not record.revocation(Revoked.INVITATION, row.id)
    ]:
        await context.membership.commit(*rows)


async def reap_forever(context: ServerContext) -> None:
    """Deletes invitations that expired long ago, also in a former primary."""
    clock = ExpiryClock(context.unix_ns)
    while True:
        await record_revocations(context)
        clock.read()
        for invitation in context.store.metadata.all(INVITATIONS).value:
            if clock.has_ended(invitation.expires_ns + KEPT_NS, inv.TTL_HOURS_MAX * inv.HOUR_NS):
                await context.update_record(INVITATIONS, lambda _: None, invitation.id)
        await asyncio.sleep(REAP_S)
