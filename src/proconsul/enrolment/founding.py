"""Keeps a recovered primary from founding a datacenter that exists already (docs/design/consensus.md).

A recovery leaves a *gap* in the membership record: it may lack the datacenters that joined after the
snapshot. A new server of such a datacenter would found a second cluster. Neither cluster would be a later
generation, so both would serve.

Only a *witness* closes the gap, which is a full member from before the recovery. Time proves nothing, since a
site may be off for years. A branch receives too little about other sites, and a datacenter that was founded
or recovered later knows no more than the primary. While the gap is open, the operator has to say with
`-servers` that a datacenter is new.

The gap follows from the generations in the record, so a datacenter that is promoted later has it too.
"""

from collections.abc import Callable

from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation.recovery import RECORD_GAP, RECOVERY, RecordGap
from proconsul.server.context import ServerContext
from proconsul.util.listing import some_names


def _latest_recovery(context: ServerContext) -> tuple[int, int]:
    """Returns the generation and the Unix second of the last recovery here or in a primary, or zeros."""
    record = context.membership.refresh()
    roles = record.roles
    names = {context.datacenter, context.config.identity.primary_datacenter, *roles.primaries}
    rows = [
        row
        for row in record.generations.values()
        if row.datacenter in names and not roles.is_branch(row.datacenter)
    ]
    generation = max([context.recovered_ms, *(row.lineage.generation for row in rows)])
    # A generation lies in the future if an earlier one had a wrong clock.
    times_ms = [generation, context.unix_ns() // 10**6]
    times_ms += (row.at_ns // 10**6 for row in rows if row.lineage.generation == generation)
    return generation, min(times_ms) // 1000


async def note_gap(
    context: ServerContext, invitations: Callable[[], list[Invitation]]
) -> RecordGap:
    """Returns the gap, and first stores it if a recovery is new. Raises Raft's errors.

    `invitations()` returns all that are stored. An earlier gap that is still open keeps its time.
    """

    def updated(stored: RecordGap | None) -> RecordGap | None:
        generation, at_s = _latest_recovery(context)
        gap = stored or RecordGap()
        if generation <= gap.generation:
            return stored
        founding = tuple(row.id for row in invitations() if row.servers)
        gap = RecordGap(generation, gap.since_s or max(at_s, 1), founding)
        return RecordGap(generation) if context.datacenter in witnesses(context, gap) else gap

    return await context.update_record(RECORD_GAP, updated) or RecordGap()


def witnesses(context: ServerContext, gap: RecordGap) -> set[str]:
    """Returns the datacenters that can close an open gap. That may be this one."""
    if not gap.is_open:
        return set()
    record = context.membership.current
    earlier = {row.datacenter for row in record.members() if row.enrolled_s < gap.since_s}
    recovered = {
        row.datacenter
        for row in record.generations.values()
        if row.lineage.generation >= gap.since_s * 1000
    }
    if context.recovered_ms >= gap.since_s * 1000:
        recovered.add(context.datacenter)
    return earlier - recovered - record.roles.branches


async def close_gap(context: ServerContext, gap: RecordGap) -> None:
    """Commits what the witnesses have shown, and then the end of the gap. Raises Raft's errors."""
    await context.membership.commit()
    await context.update_record(
        RECORD_GAP, lambda stored: RecordGap(gap.generation) if stored == gap else stored
    )


def check_new_datacenter(context: ServerContext, gap: RecordGap, name: str) -> None:
    """Raises `DomainError` if a datacenter that has not started here may have servers all the same."""
    recovery = context.store.metadata.get(RECOVERY).value
    if not (gap.is_open or (recovery and not recovery.is_confirmed)):
        return
    message = (
        f"the primary was recovered, and has not heard from {name} since. If {name} has servers, first"
        f" let them reach {context.datacenter}, or the new one would begin a second cluster."
        f" If {name} is new or has lost all its servers, add -servers 1"
    )
    if names := sorted(witnesses(context, gap)):
        message += f". That is no longer needed after contact with {some_names(names)}"
    raise DomainError(message)


def check_founder(gap: RecordGap, invitation: Invitation) -> None:
    """Raises `EnrolmentRefusedError` if the invitation may have founded its datacenter within the gap."""
    if invitation.id in gap.invitations:
        name = invitation.datacenter
        raise EnrolmentRefusedError(
            f"the invitation {invitation.id} is older than the primary's recovery, so this server might"
            f" begin a second cluster. If {name} has servers, first let them reach the primary."
            f" Otherwise create another invitation with -servers {invitation.servers}"
        )
