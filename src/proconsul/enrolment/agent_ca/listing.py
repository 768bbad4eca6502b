"""Adds machines to the membership record, and revokes them (ADR 38, rules 4 and 5)."""

from __future__ import annotations

from proconsul.domain.federation.membership import ListedMachine, Membership, Revocation, Revoked
from proconsul.enrolment.agent_ca.signing import ca_state, signer_for
from proconsul.pki.agent_listings import sign_listing
from proconsul.server.context import ServerContext


def new_listing(
    context: ServerContext,
    datacenter: str,
    node: str,
    key_id: str,
    roles: tuple[str, ...],
    *,
    enrolment_id: str,
    invitation: str = "",
) -> ListedMachine:
    """Returns a signed row, which the primary's leader then commits. Raises `DomainError`."""
    state = ca_state(context)
    row = ListedMachine(
        datacenter,
        node.lower(),
        key_id,
        enrolment_id,
        tuple(sorted(roles)),
        context.membership.roles.incarnation(datacenter),
        invitation,
        context.unix_ns() // 10**9,
    )
    return sign_listing(signer_for(context, state, state.trust.signing_root.key_id), row)


def first_copy(record: Membership, machine: ListedMachine) -> dict[str, str]:
    """Returns the encoded rows that a new machine starts with. Only a server gets the whole record."""
    return (record if machine.is_server else Membership.of(machine)).encode()


def revocations_of(
    record: Membership, machine: ListedMachine, at_s: int, reason: str
) -> list[Revocation]:
    """Returns the rows that revoke a machine whose secrets may be stolen. Any leader may commit them.

    They include the signers that a server held, so earlier snapshots can no longer list a machine. A dead
    machine that is only replaced needs just the row of the kind MACHINE.
    """
    subjects = [(Revoked.MACHINE, machine.enrolment_id), (Revoked.KEY, machine.key_id)]
    if machine.is_server:
        held = (row for row in record.trust.signers if row.datacenter == machine.datacenter)
        subjects += ((Revoked.SIGNER, row.key_id) for row in held)
    return [Revocation(kind, subject, at_s, reason) for kind, subject in subjects]
