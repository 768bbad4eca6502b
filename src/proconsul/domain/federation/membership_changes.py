"""Describes the difference between two versions of the membership record, for logs and watchers.

The logs leave out the addresses of gateways and the hashes of tokens, since they admit nobody.
"""

from collections.abc import Iterator, Mapping
from copy import replace
from datetime import UTC, datetime

from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.acl.ssh_keys import fingerprint
from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.federation.machines import KEY_CHARS
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment, by_key, by_name
from proconsul.domain.federation.membership_rows import SCOPE_END, ListedMachine, Revoked
from proconsul.domain.federation.removed_people import removed_name
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.row_maps import differing_keys, lookup
from proconsul.domain.federation.token_ledger import TokenLedger

type MembershipChange = dict[str, str]
"""`op` names the kind of change. The other keys depend on it."""


def changes(before: Membership, after: Membership) -> Iterator[MembershipChange]:
    """Yields one entry for each change. `after` is the result of merging something into `before`."""
    if before.roles != after.roles:
        yield from _of_roles(before.roles, after.roles)
    if before.trust != after.trust:
        yield from _of_trust(before.trust, after.trust)
    for site in _changed(before.datacenters, after.datacenters):
        if after.datacenter(site.name) and not before.datacenter(site.name):
            yield {"op": "join", "datacenter": site.name}
    for machine in _changed(before.machines, after.machines):
        yield {
            "op": "change-roles" if machine.id in before.machines else "enrol",
            "datacenter": machine.datacenter,
            "node": machine.node,
            "roles": ",".join(machine.roles),
            "key": machine.key_id[:KEY_CHARS],
        }
    for roots in _changed(before.branch_roots, after.branch_roots):
        yield {"op": "set-branch-roots", "datacenter": roots.datacenter}
    if len(after.tombstones) > len(before.tombstones):
        for machine in (row for key, row in before.machines.items() if key not in after.machines):
            yield {
                "op": "revoke-and-prune" if before.is_active(machine) else "prune",
                "datacenter": machine.datacenter,
                "node": machine.node,
                "key": machine.key_id[:KEY_CHARS],
            }
    for name in sorted({*before.personal.names} ^ {*after.personal.names}):
        op = "restrict-identity" if name in after.personal.names else "release-identity"
        yield {"op": op, "service": name}
    for grant in _changed(before.ssh_grants, after.ssh_grants):
        yield _of_ssh_access(grant.access)
    for named in _changed(before.device_grants, after.device_grants):
        yield {
            "op": "grant-devices" if named.networks else "withdraw-devices",
            "datacenter": named.datacenter,
            "node": named.node,
            "networks": ",".join(named.networks),
        }
    yield from _of_permissions(before, after)


def may_revoke(before: Membership, after: Membership, datacenter: str) -> bool:
    """Returns False if a change cannot have ended a machine, role, token or grant, as `datacenter` sees it.

    That holds for new gateways, and for an enrolment under a new name. Rows arrive in any order, so a new
    row may be one that was revoked before.
    """
    new = after.since(before)
    if new.machines and not before.machines:  # The first copy excludes all other keys.
        return True
    ledger = TokenLedger(after, datacenter)
    return (
        replace(
            new, datacenters={}, generations={}, machines={}, tokens={}, grants={}, declarations={}
        )
        != Membership()
        or not all(grant.is_active for grant in new.grants.values())
        or any(key in before.tokens or not ledger.is_valid(row) for key, row in new.tokens.items())
        or any(row.id in before.machines for row in new.machines.values())
        or not all(_only_adds_access(ledger, row) for row in new.machines.values())
    )


def _only_adds_access(ledger: TokenLedger, machine: ListedMachine) -> bool:
    """Returns True if a new machine replaces no other, and it, its tokens and its grants are valid."""
    record = ledger.record
    name = by_name(machine)
    grants = lookup(record.grants, by_enrolment, machine.enrolment_id)
    return (
        record.is_active(machine)
        and len(lookup(record.machines, by_name, name)) <= 1
        and all(map(ledger.is_valid, lookup(record.tokens, by_name, name)))
        and not any(grant.is_withdrawn for grant in grants)
    )


def _of_roles(before: Roles, after: Roles) -> Iterator[MembershipChange]:
    for name, count in after.removals.items():
        if count != before.removals.get(name, 0):
            yield {"op": "remove" if count % 2 else "admit", "datacenter": name}
    for name, _ in sorted((after.confined or {}).items() - (before.confined or {}).items()):
        yield {"op": "confine", "datacenter": name}
    for row in sorted({*(after.branch_names or ())} - {*(before.branch_names or ())}):
        op = "grant" if row.changes % 2 else "withdraw"
        yield {"op": op, "datacenter": row.datacenter, "service": row.service}
    latest = after.latest
    if latest > before.latest:
        yield {"op": "promote", "datacenter": latest.primary, "epoch": str(latest.epoch)}
    elif latest != before.latest:
        yield {"op": "void-promotion", "datacenter": before.latest.primary}
    for name in sorted({*after.primaries} - {*before.primaries, latest.primary}):
        yield {"op": "former-primary", "datacenter": name}
    old = before.topology
    new = after.topology
    if old.relays != new.relays:
        yield {"op": "set-relays", "relays": ",".join(new.relays)}
    for name in sorted({*old.spokes} ^ {*new.spokes}):
        yield {"op": "add-spoke" if name in new.spokes else "remove-spoke", "datacenter": name}
    yield from _of_declarations("outbound-only", before.outbound_only, after.outbound_only)
    yield from _of_declarations("often-offline", before.often_offline, after.often_offline)


def _of_declarations(
    kind: str, before: frozenset[str], after: frozenset[str]
) -> Iterator[MembershipChange]:
    for name in sorted(before ^ after):
        yield {"op": f"add-{kind}" if name in after else f"remove-{kind}", "datacenter": name}


def _of_trust(before: Trust, after: Trust) -> Iterator[MembershipChange]:
    if before.roots != after.roots:
        yield {"op": "set-roots", "keys": ",".join(row.key_id[:KEY_CHARS] for row in after.roots)}
    for signer in sorted({*after.signers} - {*before.signers}):
        operation = "revoke-signer" if signer.revoked else "add-signer"
        yield {"op": operation, "datacenter": signer.datacenter, "key": signer.key_id[:KEY_CHARS]}


def _of_ssh_access(access: SshAccess) -> MembershipChange:
    if not access.keys:
        return {"op": "end-ssh-access", "person": access.name}
    return {
        "op": "set-ssh-access",
        "person": access.name,
        "service": access.identity,
        "expires": f"{datetime.fromtimestamp(access.expires_s, UTC):%Y-%m-%dT%H:%M:%SZ}",
        "auth_method": access.auth_method,
        "keys": ",".join(map(fingerprint, access.keys)),
    }


def _of_permissions(before: Membership, after: Membership) -> Iterator[MembershipChange]:
    revocations = _changed(before.revocations, after.revocations)
    grants = _changed(before.grants, after.grants)
    for row in revocations:
        if row.id not in before.revocations and (person := removed_name(row)):
            yield {"op": "remove-person", "person": person}
        # A subject with a slash follows from a change of roles or a withdrawal, which has its own entry.
        if row.id not in before.revocations and "/" not in row.subject:
            subject = "" if row.kind is Revoked.TOKEN else row.subject.rpartition(SCOPE_END)[2]
            owner = _owner(after, row.subject)
            yield {"op": f"revoke-{row.kind}", **owner, "id": subject[:KEY_CHARS]}
    for grant in grants:
        if grant.id in before.grants and before.grants[grant.id].changes == grant.changes:
            continue
        operation = "grant" if grant.is_active else "withdraw"
        yield {"op": operation, **_owner(after, grant.enrolment_id), "service": grant.service}


def _owner(record: Membership, subject: str) -> dict[str, str]:
    """Returns the name of the machine that has this ID of an enrolment, key or token, if there is one."""
    plain = subject.rpartition(SCOPE_END)[2]
    holders = lookup(record.machines, by_enrolment, plain) + lookup(record.machines, by_key, plain)
    in_scope = (row for row in holders if record.scope(row.datacenter) + plain == subject)
    owner = next(in_scope, None) or record.tokens.get(subject)
    if owner is None and holders and plain == subject:
        owner = holders[0]
    return {"datacenter": owner.datacenter, "node": owner.node} if owner else {}


def _changed[T](before: Mapping[str, T], after: Mapping[str, T]) -> list[T]:
    return [after[key] for key in differing_keys(before, after) if key in after]
