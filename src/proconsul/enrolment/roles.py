"""Changes the roles of a listed machine, on the inviter's leader (docs/design/certificates.md).

The machine redeems an invitation with the key that it has. It keeps its enrolment, and so its service names
and their tokens.

The primary signs a later row for the machine's key, and revokes the tokens of the dropped roles. Dropping a
role needs an invitation too, because the response has secrets. A spent invitation gives no role back, and a
revocation closes all invitations of the machine. A former server sets its state aside, but the secrets that
it knew are not revoked.
"""

import asyncio

from proconsul.domain.enrolment.invitations import RedeemRequest
from proconsul.domain.enrolment.machines import CLIENT, GATEWAY, SERVER, Machine
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.enrolment.agent_ca import listing
from proconsul.enrolment.sites import PROBLEM_CHARS_MAX
from proconsul.enrolment.token_recovery.claims import authenticate
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.server.membership_record.validation import UNIX_S_MAX
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import printable

WITHDRAW_S = 5.0


async def proven_machine(context: ServerContext, request: RedeemRequest) -> ListedMachine | None:
    """Returns the machine that has signed the request, if any. Raises `EnrolmentRefusedError`."""
    applicant = request.applicant
    if applicant.proof is None:
        return None
    if applicant.proof.held != applicant.role_claim(request.secret).held:
        raise EnrolmentRefusedError("the machine's signature is for another request")
    try:
        return await authenticate(context, applicant.proof)
    except ProconsulError as error:
        raise EnrolmentRefusedError(
            f"{error}. Enrol it again with its present roles first"
        ) from None


def held_roles(machine: ListedMachine | None) -> tuple[str, ...]:
    """Returns the roles that a machine's invitation need not permit."""
    return (*machine.roles, CLIENT) if machine else ()


def check_dropped_roles(record: Membership, machine: ListedMachine, roles: tuple[str, ...]) -> None:
    """Raises `EnrolmentRefusedError` if the datacenter needs a role of the machine that is not in `roles`."""
    name = machine.datacenter
    members = record.members()
    others = [
        listed for listed in members if listed.datacenter == name and listed.node != machine.node
    ]
    is_federated = any(listed.datacenter != name for listed in members)
    for role in (SERVER, GATEWAY) if is_federated else (SERVER,):
        if (
            role in machine.roles
            and role not in roles
            and not any(role in listed.roles for listed in others)
        ):
            raise EnrolmentRefusedError(
                f"{machine.node} is the last {role} of {name}: first add another with"
                f" `proconsul federation invite -role {role} {name}`"
            )


def check_date(machine: ListedMachine) -> None:
    """Raises `EnrolmentRefusedError` if no later row would be valid. A branch dates its own rows."""
    if machine.enrolled_s >= UNIX_S_MAX:
        raise EnrolmentRefusedError(f"the enrolment of {machine.node} has a false date: revoke it")


async def free_vote(context: ServerContext, machine: ListedMachine, roles: tuple[str, ...]) -> None:
    """Frees the vote of a server that stops being one. Raises `EnrolmentRefusedError` if it is needed."""
    if machine.is_server and SERVER not in roles:
        name = machine.datacenter
        token = context.config.replication_token()
        async with asyncio.timeout(WITHDRAW_S):
            objection = await context.call(
                methods.MACHINES_WITHDRAW, RevokeRequest(token, name, name, machine.node)
            )
        if objection:
            raise EnrolmentRefusedError(printable(objection[:PROBLEM_CHARS_MAX]))


async def commit(
    context: ServerContext, datacenter: str, planned: Machine, invitation: str
) -> None:
    """Gives a listed machine its planned roles, and revokes the tokens of the others."""
    membership = context.membership
    for old in membership.refresh().members(datacenter, planned.node):
        if old.enrolment_id != planned.accessor_id or old.roles == planned.roles:
            continue
        machine = listing.new_listing(
            context,
            datacenter=datacenter,
            node=old.node,
            key_id=old.key_id,
            roles=planned.roles,
            enrolment_id=old.enrolment_id,
            invitation=old.invitation,
            earliest_s=old.enrolled_s + 1,
        )
        await membership.commit(
            machine, *listing.token_revocations(membership.ledger, old, machine)
        )
        spent = f"{invitation}/{machine.enrolment_id}"
        await membership.commit(
            Revocation(Revoked.INVITATION, spent, machine.enrolled_s, "changed roles"),
            about=datacenter,
        )
