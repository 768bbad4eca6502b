"""`People.SetSshAccess`: stores a person's keys, identity, expiry and sign-in method. She gets no token.

She keeps what a request leaves out, so a repetition with fewer options neither widens nor loses anything.
Another identity is recorded like another role (`person_roles`), which ends her tokens and certificates.

See docs/design/certificates.md.
"""

import logging
from collections.abc import Sequence
from copy import replace
from functools import partial

from proconsul.domain.acl import oidc
from proconsul.domain.acl import ssh_access as s
from proconsul.domain.acl.people import NAME, NAME_RULE
from proconsul.domain.acl.ready_roles import (
    DEFAULT_IDENTITY,
    IDENTITY_CHARS_MAX,
    IDENTITY_RULE,
    dialling_role,
    identity_of,
)
from proconsul.domain.acl.ssh_keys import SshKeyError, fingerprint, read_public_keys
from proconsul.domain.acl.types import AUTH_METHOD_NAME, IDENTITY_NAME, ACLToken
from proconsul.domain.enrolment.machines import SSH
from proconsul.domain.federation.membership import SSH_GRANTS
from proconsul.domain.federation.removed_people import (
    all_ssh_access,
    operator_removal_ns,
    ssh_access_of,
)
from proconsul.domain.federation.ssh_grants import Dated, SshGrant
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl import people, person_roles
from proconsul.server.acl.entrances import check_support
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import ServerContext
from proconsul.server.membership_record.validation import UNIX_S_MAX
from proconsul.server.reads import RequestError, refuse
from proconsul.state.table import AUTH_METHODS

log = logging.getLogger("proconsul.acl")


async def _set_access(
    system: AclSystem, request: s.SshChangeRequest, call: Call
) -> s.SshChangeReport:
    call.authorizer.require("acl:write")
    context = system.context
    change = _validated(system, request.change)
    name = change.name
    async with people.exclusively(context, name), context.exclusively(SSH_GRANTS):
        earlier = ssh_access_of(context.membership.refresh(), name)
        if earlier is None:  # An outdated member must not keep a stolen key from being replaced.
            refuse(check_support(context))
        report = s.SshChangeReport(earlier=earlier, entrances=_entrances(context))
        if change.granted_s and earlier:
            return replace(report, outcome=s.SshOutcome.HAS_KEYS, access=earlier)
        if 0 < change.granted_s <= _ended_ns(context, name) // 10**9:
            return replace(report, outcome=s.SshOutcome.REMOVED)

        _refuse_keys_of_others(context, change, earlier)
        grant = await _planned(system, change, earlier)
        access = grant.access
        if not change.as_service:
            role = dialling_role(access.identity).name
            await person_roles.refuse_services(system, [role], request.token)
        tokens = await person_roles.unrevoked(system, name)
        has_other_identity = _changes_identity(change, earlier, tokens)
        if has_other_identity:
            person_roles.refuse_own(name, tokens, request.token)

        if not request.dry_run:
            if has_other_identity:
                await people.end_tokens(system, name, lambda removal: [removal.expiry(), grant])
            else:
                await context.membership.commit(grant)
            log.info("an operator set the SSH access of a person: name=%s", name)
    report = replace(report, outcome=s.SshOutcome.STORED, access=access)
    if has_other_identity:
        return replace(report, ended_tokens=len(tokens))
    kept = [row for row in tokens if not (row.auth_method or row.is_expired(context.unix_ns()))]
    return replace(report, kept_tokens=len(kept))


def _refuse_keys_of_others(
    context: ServerContext, change: s.SshChange, earlier: s.SshAccess | None
) -> None:
    """A shared key would enter under either name. One that she or her Unix account already has stays."""
    new = set() if change.granted_s else set(change.keys) - set(earlier.keys if earlier else ())
    for other in all_ssh_access(context.membership.refresh()) if new else ():
        for key in sorted(new.intersection(other.keys)):
            raise RequestError(
                f"the key {fingerprint(key)} belongs to {other.name}: give {change.name} a separate key,"
                f" or first run `proconsul people remove {other.name}`"
            )


def _ended_ns(context: ServerContext, name: str) -> int:
    """Returns when a person without keys was last removed, or has lost them by another role, or 0."""
    record = context.membership.refresh()
    grant = record.ssh_grants.get(name) or SshGrant(name)
    return max(operator_removal_ns(record, name), grant.keys.at_ns)


def _validated(system: AclSystem, change: s.SshChange) -> s.SshChange:
    """Returns the change with its keys and its auth method as they are stored. Raises `RequestError`."""
    if not NAME.fullmatch(change.name):
        raise RequestError(f"a person's name has {NAME_RULE}, in lower case")
    identity = change.identity
    if identity and (not IDENTITY_NAME.fullmatch(identity) or len(identity) > IDENTITY_CHARS_MAX):
        raise RequestError(f"an identity needs {IDENTITY_RULE}")
    now_s = system.context.unix_ns() // 10**9
    if change.expires_s and not now_s < change.expires_s <= UNIX_S_MAX:
        raise RequestError("the expiry must be in the future, in Unix seconds")
    if change.granted_s < 0:
        raise RequestError("the time of the account must not be negative")
    if change.auth_method and change.no_sign_in:
        raise RequestError("a person cannot both get an auth method and lose it")
    try:
        keys = read_public_keys("\n".join(change.keys)) if change.keys else ()
    except SshKeyError as error:
        raise RequestError(f"the keys are refused: {error}") from None
    return replace(change, keys=keys, auth_method=_provider(system, change))


def _provider(system: AclSystem, change: s.SshChange) -> str:
    """Returns the name of her auth method as its tokens spell it. That of an account may be deleted."""
    name = change.auth_method
    if not name or (change.granted_s and AUTH_METHOD_NAME.fullmatch(name)):
        return name
    method = system.rows.by_name(AUTH_METHODS, name).value
    if method is None or method.type != oidc.TYPE or not method.is_global:
        raise RequestError(
            f"{name[:128]!r} is no global auth method of the type oidc in {system.context.datacenter}:"
            " see `proconsul acl auth-method list`"
        )
    return method.name


async def _planned(system: AclSystem, change: s.SshChange, earlier: s.SshAccess | None) -> SshGrant:
    """Returns her row after a change. Only what the change names gets a new time, unless she is new."""
    context = system.context
    name = change.name
    now_s = context.unix_ns() // 10**9
    if earlier is None:
        _check_new_person(context, change)
        change = replace(
            change,
            identity=change.identity or await _identity_of_her_roles(system, name),
            expires_s=change.expires_s or now_s + s.DEFAULT_LIFE_S,
            no_sign_in=not change.auth_method,
        )
    elif earlier.has_expired(now_s) and not change.expires_s:
        raise RequestError(f"the SSH access of {name} has expired: renew it with -expires")

    at_ns = people.next_time_ns(context, name)
    grant = context.membership.refresh().ssh_grants.get(name) or SshGrant(name)
    if change.keys:
        grant = replace(grant, keys=Dated(at_ns, change.keys))
    if change.identity:
        grant = replace(grant, identity=Dated(at_ns, change.identity))
    if change.expires_s:
        grant = replace(grant, expires_s=Dated(at_ns, change.expires_s))
    if change.auth_method or change.no_sign_in:
        grant = replace(grant, auth_method=Dated(at_ns, change.auth_method))
    return grant


def _check_new_person(context: ServerContext, change: s.SshChange) -> None:
    if not change.keys:
        raise RequestError(f"{change.name} has no SSH keys: give them with -ssh-key")
    if len(all_ssh_access(context.membership.refresh())) >= s.PEOPLE_MAX:
        raise RequestError(
            f"at most {s.PEOPLE_MAX} people can have SSH keys: remove an expired one of"
            " `proconsul people list`"
        )


async def _identity_of_her_roles(system: AclSystem, name: str) -> str:
    """Returns the identity for a person's first keys, if none is named. A reader must not begin to dial."""
    roles = await person_roles.kept_roles(system, name)
    identities = set(map(identity_of, roles)) - {""}
    if roles and len(identities) != 1:
        raise RequestError(
            f"{name} has the role {' and '.join(roles)}: choose the identity of the keys with -identity"
        )
    return next(iter(identities), DEFAULT_IDENTITY)


def _changes_identity(
    change: s.SshChange, earlier: s.SshAccess | None, tokens: Sequence[ACLToken]
) -> bool:
    """Returns True if a change replaces the identity of her keys, or that of her tokens from `people add`."""
    if not change.identity or change.granted_s:
        return False
    if earlier:
        return change.identity != earlier.identity
    own = (token for token in tokens if not token.auth_method)
    identities = {identity_of(role) for token in own for role in people.role_names(token)} - {""}
    return bool(identities) and change.identity not in identities


def _entrances(context: ServerContext) -> tuple[str, ...]:
    record = context.membership.refresh()
    names = (
        f"{machine.datacenter}/{machine.node}"
        for machine in record.members()
        if SSH in machine.roles and not record.roles.is_branch(machine.datacenter)
    )
    return tuple(dict.fromkeys(names))


def endpoints(system: AclSystem) -> list[Endpoint]:
    set_access = partial(_set_access, system)
    return [Endpoint(methods.PEOPLE_SET_SSH_ACCESS, Cost.WRITE, set_access, system.check)]
