"""Adds machines to the membership record, recognises them, and revokes them."""

import logging

from msgspec import UNSET

from proconsul.cluster.client_view import client_view
from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.domain.enrolment.agent_ca import SignedRequest
from proconsul.domain.enrolment.machines import token_kinds
from proconsul.domain.errors import DomainError, ReplacedError
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.membership import MACHINES, Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.federation.unrelated_branches import omissible, without_branches
from proconsul.enrolment.agent_ca.signing import NoSignerError, ca_state, valid_signer
from proconsul.pki.agent_listings import listed_by_branch, sign_listing, verify_signatures
from proconsul.pki.agent_proofs import AgentCertificate, verify_request
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.membership_record.validation import well_formed

log = logging.getLogger("proconsul.agent_ca")


def new_listing(
    context: ServerContext,
    datacenter: str,
    node: str,
    key_id: str,
    roles: tuple[str, ...],
    *,
    enrolment_id: str,
    invitation: str = "",
    earliest_s: int = 0,
    retire_after_s: int = 0,
) -> ListedMachine:
    """Returns a signed row, which the primary's leader then commits. Raises `DomainError`."""
    state = ca_state(context)
    if (
        signer := valid_signer(context.membership.refresh(), state, state.trust.signing_root)
    ) is None:
        raise NoSignerError(context.datacenter)
    machine = ListedMachine(
        datacenter=datacenter,
        node=node.lower(),
        key_id=key_id,
        enrolment_id=enrolment_id,
        roles=tuple(sorted(roles)),
        incarnation=context.membership.roles.incarnation(datacenter),
        invitation=invitation,
        enrolled_s=max(context.unix_ns() // 10**9, earliest_s),
        branch=context.membership.roles.is_branch(datacenter) or UNSET,
        retire_after_s=retire_after_s or UNSET,
    )
    return sign_listing(signer, machine)


def first_copy(record: Membership, machine: ListedMachine) -> dict[str, str]:
    """Returns the encoded rows that a new machine starts with. A full member's server gets all."""
    if record.roles.is_branch(machine.datacenter):
        others = omissible(record.roles) - {machine.datacenter}
        record = view_for(without_branches(record, others), machine.datacenter)
    view = record if machine.is_server else client_view(record, machine.datacenter)
    return view.merged(Membership.of(machine)).encode()


async def authenticate(context: ServerContext, request: SignedRequest) -> ListedMachine:
    """Returns the listed machine whose key has signed a request, on the leader. Raises `ProconsulError`."""
    held, _ = await compute(verify_request, request, context.membership.refresh().trust.pruned())
    return await recognise(context, held, request.listing)


async def recognise(context: ServerContext, held: AgentCertificate, listing: str) -> ListedMachine:
    """Returns the row of a key whose possession is proved. Raises `DomainError` unless it is active.

    If the record lacks the row or has earlier roles, the leader commits the one in `listing`, provided a
    primary or this branch has signed it.
    """
    membership = context.membership
    identity = context.config.identity
    name = held.name
    record = membership.refresh()
    key = (name.datacenter, name.node, held.key_id)
    rows = Membership.of(MACHINES.decode(listing)) if listing else Membership()
    known = record.machine(*key)
    shown = rows.machine(*key)
    if known is None or (shown and known.merged(shown) != known):
        signed = verify_signatures(record, rows, record.roles.issuers(identity.primary_datacenter))
        rows = signed.merged(listed_by_branch(record, rows, context.datacenter))
        rows = well_formed(
            record, membership.policy, name.datacenter, rows, now_ns=context.unix_ns()
        )
        machine = rows.machine(*key)
        if machine is not None and not record.pruned.covers_machine(machine):
            await membership.commit(
                Roles(confined=rows.roles.confined),
                machine,
                *(token_revocations(membership.ledger, known, machine) if known else ()),
            )
            log.info(
                "listed a machine that the record lacked: node=%s datacenter=%s",
                machine.node,
                machine.datacenter,
            )
    if membership.current.replacement(*key):
        raise ReplacedError(f"the key of {name.node!r} is revoked")
    problem = PeerAdmission(membership.current, identity).key_problem(
        *key, is_server=name.is_server
    )
    if problem or (machine := membership.current.machine(*key)) is None:
        raise DomainError(
            f"the key of {name.node[:255]!r} {problem or 'is not listed'}; enrol the machine again with"
            f" `proconsul federation invite {name.datacenter[:63]}` and `proconsul setup -join`"
        )
    return machine


def token_revocations(
    ledger: TokenLedger, old: ListedMachine, new: ListedMachine
) -> list[Revocation]:
    """Returns the rows that revoke the tokens of the roles that a machine has dropped."""
    revoked_kinds = set(token_kinds(old.roles)).difference(token_kinds(new.roles))
    rows = [
        Revocation(Revoked.TOKEN, token.id, new.enrolled_s, "its role was removed")
        for token in ledger.rows_of(old)
        if token.kind in revoked_kinds
    ]
    if new.is_server:
        return rows
    return cluster_tokens.revocations_for(ledger.record, old, new.enrolled_s) + rows


def revocations_of(
    record: Membership, machine: ListedMachine, at_s: int, reason: str
) -> list[Revocation]:
    """Returns the rows that revoke a machine whose secrets may be stolen. Any leader may commit them.

    They include the signers that a server held, so earlier snapshots can no longer list a machine. A dead
    machine that is only replaced needs just the row of the kind MACHINE.
    """
    # The key comes first: if the leader fails after that row, the next one revokes the signers.
    subjects = [(Revoked.KEY, machine.key_id), (Revoked.MACHINE, machine.enrolment_id)]
    # The mark that its signers were replaced is not enough, since the server itself could have written it.
    is_done = all(
        record.revocation(kind, machine.key_id, machine.datacenter)
        for kind in (Revoked.KEY, Revoked.SIGNER)
    )
    if machine.is_server and not is_done:
        held = (
            signer for signer in record.valid_signers() if signer.datacenter == machine.datacenter
        )
        subjects += ((Revoked.SIGNER, signer.key_id) for signer in held)
    rows = [Revocation(kind, subject, at_s, reason) for kind, subject in subjects]
    return rows + cluster_tokens.revocations_for(record, machine, at_s)
