"""Decides whether an invitation admits a machine. The rules take values and change nothing.

An invitation is stored in Raft, where a restore can rewind its revocation and its uses. The membership record
is never rewound, so these rules also read it. No restore can therefore reopen an invitation that is revoked
or used up.

An invitation admits `uses_max` machines. A use belongs to a pair of a node name and a key, and stays spent
when that machine is revoked or pruned. A machine that has lost the response may ask again. With `uses_max` of
1, after the machine `a` with the key `k1` has joined:

    applicant                              result
    `a` with `k1`                          passes `check_uses`, since the use is its own
    `a` with another key                   refused: the invitation is used up
    `b` with any key                       refused: the invitation is used up
    `a` with `k1`, for other roles         refused by `check_reuse`, since that needs a further use

See docs/design/certificates.md.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment.machines import (
    Applicant,
    describe_roles,
)
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment, by_invitation, by_kind
from proconsul.domain.federation.membership_rows import ListedMachine, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.tombstones import fingerprint
from proconsul.enrolment.predecessors import carried_grants
from proconsul.wire.gotime import format_time

REMEDY = "create a new one with `proconsul federation invite`"


class Invalidity(NamedTuple):
    """Why an invitation is not open."""

    status: str
    reason: str
    """Completes a sentence that begins with "the invitation"."""


def find_invalidity(
    record: Membership, invitation: inv.Invitation, *, pins: Iterable[bytes], now_ns: int
) -> Invalidity | None:
    """Returns why an invitation admits nobody, or None. It does not count the uses.

    `pins` are the hashes of the trusted roots of the agents' CA, and are read last. The first matching row
    decides:

        situation                                                            status
        its datacenter was removed since, even if the name has returned      revoked
        it is revoked, in Raft or in the membership record                   revoked
        `now_ns` has reached its time of expiry                              expired
        the primary has changed since it was created                         void
        none of the roots that it names is among the `pins`                  void
    """
    datacenter = invitation.datacenter
    if not record.roles.admits(datacenter, invitation.incarnation):
        return Invalidity(
            inv.REVOKED, f"was revoked, because {datacenter} was removed from the federation"
        )
    if invitation.is_revoked or record.revocation(Revoked.INVITATION, invitation.id, datacenter):
        return Invalidity(inv.REVOKED, "was revoked")
    if now_ns >= invitation.expires_ns:
        return Invalidity(inv.EXPIRED, f"expired at {format_expiry(invitation)}")
    if invitation.epoch != record.roles.latest.epoch:
        return Invalidity(inv.VOID, "was created before the primary changed")
    if not any(pin in invitation.pins for pin in pins):
        return Invalidity(inv.VOID, "was created before the CA was rotated")
    return None


def format_expiry(invitation: inv.Invitation) -> str:
    """Returns the time of expiry in RFC 3339, in whole seconds."""
    return format_time(invitation.expires_ns - invitation.expires_ns % 10**9)


def users_of(record: Membership, invitation: inv.Invitation) -> list[tuple[str, str]]:
    """Returns the names and keys of the machines that have spent a use, including revoked and pruned ones.

    It combines the uses in the invitation with those in the record, where a machine has joined or changed its
    roles with it. A pruned machine has the name "(pruned)", and its tombstone in place of a key.
    """
    planned = {row.accessor_id for row in invitation.uses}
    spent = lookup(record.revocations, by_kind, Revoked.INVITATION)
    candidates = lookup(record.machines, by_invitation, invitation.id)
    candidates += lookup(
        record.machines, by_enrolment, *(row.subject.partition("/")[2] for row in spent)
    )
    listed = {
        machine.enrolment_id: (machine.node, machine.key_id)
        for machine in candidates
        if machine.enrolment_id not in planned
        and machine.datacenter == invitation.datacenter
        and (
            machine.invitation == invitation.id
            or record.revocation(
                Revoked.INVITATION, f"{invitation.id}/{machine.enrolment_id}", machine.datacenter
            )
        )
    }
    pruned = record.pruned.users_of(invitation.id, invitation.datacenter)
    if pruned:
        pruned -= {fingerprint(Revoked.MACHINE, key) for key in (*planned, *listed)}
        listed |= {value.hex(): ("(pruned)", value.hex()) for value in sorted(pruned)}
    return list(
        dict.fromkeys([*((row.node, row.key_hash) for row in invitation.uses), *listed.values()])
    )


def granted_by(record: Membership, invitation: inv.Invitation) -> tuple[str, ...]:
    """Returns the sorted service names that a machine gets if it joins now.

    These are the invitation's own, and those of the machine that it replaces, unless they were withdrawn
    since.
    """
    carried = carried_grants(record, invitation.replaces) if invitation.replaces else ()
    return tuple(sorted({*invitation.services, *carried}))


def check_roles(invitation: inv.Invitation, roles: Collection[str], held: Collection[str]) -> None:
    """Raises `EnrolmentRefusedError` for a role that is neither in the invitation nor `held` already."""
    for role in roles:
        if role not in (*invitation.roles, *held):
            raise EnrolmentRefusedError(
                f"the invitation {invitation.id} is for {describe_roles(invitation.roles, 'or')}, not for"
                f" {describe_roles([role])}: change -role, or {REMEDY}"
            )


def check_branch(
    roles: Roles, invitation: inv.Invitation, applicant: Applicant, sender: str
) -> None:
    """Raises `EnrolmentRefusedError` for a request that is unsafe or impossible for this kind of datacenter.

    `sender` is the branch through which the request has come, or "" for a full member. A branch may pass on
    only the invitations for itself, since it could use any other one. A Kubernetes cluster, whose applicant
    asks for a `cluster_token`, can be neither a branch nor outbound-only.
    """
    name = invitation.datacenter
    if sender not in ("", name):
        raise EnrolmentRefusedError(
            f"the invitation {invitation.id} is for another datacenter, and the branch {sender} has"
            f" seen it: revoke it, and {REMEDY}"
        )
    if applicant.cluster_token and roles.is_branch(name):
        raise EnrolmentRefusedError(
            f"{name} is a branch, and the Helm chart needs a token that writes policies in the"
            " primary: invite the cluster under another name, without -branch"
        )
    if applicant.cluster_token and name in roles.outbound_only:
        raise EnrolmentRefusedError(
            f"{name} is outbound-only, but gateways on Kubernetes have no reverse tunnels: run"
            f" `proconsul federation site -outbound-only=false {name}`"
        )


def check_uses(record: Membership, invitation: inv.Invitation, node: str, key_id: str) -> None:
    """Raises `EnrolmentRefusedError` if other machines have left no use for this one."""
    if len(set(users_of(record, invitation)) - {(node, key_id)}) >= invitation.uses_max:
        raise EnrolmentRefusedError(f"the invitation {invitation.id} is used up: {REMEDY}")


def check_reuse(record: Membership, invitation: inv.Invitation, machine: ListedMachine) -> None:
    """Raises `EnrolmentRefusedError` if a machine wants other roles from an invitation that is used up.

    The machine's own earlier use counts against it here. Nothing is checked if it has never used the
    invitation.
    """
    if invitation.id in record.invitations_of(machine):
        check_uses(record, invitation, "", "")  # as for a new machine
