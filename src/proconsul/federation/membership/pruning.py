"""The leader routine that replaces the rows of ended machines with tombstones.

It marks them, waits until their mesh certificates have expired, and then sweeps. The wait counts the time for
which leaders have run, so no jump of a clock shortens it. Keys and tokens stay revoked whenever it ends.

The wait is `LeafCertTTL`, but at least 72 hours, and a restart loses at most one hour of it. It covers the
certificates from the machine's own datacenter. One from a datacenter with a longer `LeafCertTTL` can outlast
it.
"""

import asyncio
import logging
from collections.abc import Sequence

from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.kubernetes import DEPARTED_MACHINES
from proconsul.domain.enrolment.agent_ca import AGENTS
from proconsul.domain.federation.exclusions import REVOKED_SERVER_S
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revoked
from proconsul.domain.federation.pruning import prunable, server_revocations, tombstones_for
from proconsul.domain.federation.pruning_round import PRUNING_ROUND, PruningRound
from proconsul.domain.federation.tombstones import fingerprint, unpack
from proconsul.domain.mesh.ca.anchors import CERTIFIED_NAMES
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.federation")

STEP_S = 3600
MARKED_MAX = 20_000
"""The marks are one entry of the log. Further machines wait for the next round."""


async def prune_forever(context: ServerContext) -> None:
    """A leader routine. It advances the round every `STEP_S`."""
    while True:
        await asyncio.sleep(STEP_S)
        await advance(context, STEP_S)


async def advance(context: ServerContext, elapsed_s: int) -> None:
    """Counts time towards the round. At its end, sweeps and begins the next one. Raises Raft's errors."""
    membership = context.membership
    before = context.store.metadata.get(PRUNING_ROUND).value or PruningRound()
    _, config = context.store.connect.roots_and_config().value
    leaves_s = before.longest_leaf_s(config, elapsed_s)
    after = PruningRound(before.marked, max(before.remaining_s - elapsed_s, 0), leaves_s)
    if not after.remaining_s:
        ended = await compute(prunable, membership.refresh(), membership.policy)
        if not (refusal := context.replicas.refusal_anywhere(Capability.PRUNING, "cannot prune")):
            await _sweep(context, ended, before.marked)
            left = [row for row in ended if row.id in membership.current.machines]
            marked = b"".join(map(_mark, left[:MARKED_MAX]))
            after = PruningRound(marked, leaves_s if left else 0, leaves_s)
        elif ended:
            log.info("ended machines stay in the membership record: %s", refusal.reason)
    if after != before:
        await context.put_record(PRUNING_ROUND, after)


def _mark(machine: ListedMachine) -> bytes:
    return fingerprint("mark", machine.id)


async def _sweep(context: ServerContext, ended: Sequence[ListedMachine], marked: bytes) -> None:
    membership = context.membership
    record = membership.current
    now_s = context.unix_ns() // 10**9
    marks = set(unpack(marked))
    due = [
        row for row in ended if _mark(row) in marks and not _ends_roots_early(record, row, now_s)
    ]
    if not (batches := await compute(tombstones_for, record, membership.policy, due, now_s)):
        return
    pruned = await compute(record.merged, Membership.of(*batches))
    permanent = server_revocations(record, pruned, context.datacenter).revocations.values()
    await membership.commit(*permanent, *batches)
    log.info("pruned ended machines from the membership record: count=%d", len(due))
    for machine in (row for row in due if row.datacenter == context.datacenter):
        await _delete_local_records(context, machine)


def _ends_roots_early(record: Membership, machine: ListedMachine, now_s: int) -> bool:
    """Returns True while a revoked server's row makes leaders delete the mesh's replaced roots."""
    revocation = record.revocation(Revoked.KEY, machine.key_id) if machine.is_server else None
    return revocation is not None and abs(now_s - revocation.at_s) < REVOKED_SERVER_S


async def _delete_local_records(context: ServerContext, machine: ListedMachine) -> None:
    keys = [CERTIFIED_NAMES.key(machine.enrolment_id)]
    if not context.membership.current.members(machine.datacenter, machine.node):
        keys += AGENTS.key(machine.node), DEPARTED_MACHINES.key(machine.node)
    for key in keys:
        if context.store.metadata.row(key).value:
            await context.set_metadata(key, "")
