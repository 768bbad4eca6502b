"""The leader routine that retires absent clients whose invitation had `-retire-after`.

It is for autoscaling groups, whose machines nobody revokes. No other machine is ever retired for its absence.

A client counts as absent if it has left, has failed or has never started. The evidence is gossip, which a
holder of the gossip key can disturb, and a new leader counts from zero. A retirement closes no connection and
leaves the invitation open. A change of the machine's roles ends the option.

A client is revoked when gossip has not shown it as alive for that long, and a new leader counts from zero.
This is the only decision about the record that rests on gossip, and it only takes access away.
"""

import asyncio
import logging
from collections.abc import Container, Iterable

from proconsul.domain.enrolment.machines import CLIENT
from proconsul.domain.federation.membership_rows import RETIRED, ListedMachine, Revocation, Revoked
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.federation")

POLL_S = 30


class Absences:
    """Counts the polls that machines have missed in a row. A leader that was suspended has made none."""

    def __init__(self) -> None:
        self._absent_s: dict[ListedMachine, int] = {}

    def poll(self, members: Iterable[ListedMachine], alive: Container[str]) -> list[ListedMachine]:
        """Returns the members that are to be retired. Call it every `POLL_S` with the living nodes."""
        self._absent_s = {
            row: self._absent_s.get(row, -POLL_S) + POLL_S
            for row in members
            if row.retire_after_s and row.roles == (CLIENT,) and row.node not in alive
        }
        return [
            row for row, time_s in self._absent_s.items() if time_s >= (row.retire_after_s or 0)
        ]


async def retire_forever(context: ServerContext, lan: GossipPool) -> None:
    """A leader routine. A new leader begins to count again."""
    absences = Absences()
    while True:
        await asyncio.sleep(POLL_S)
        record = context.membership.refresh()
        members = [
            row
            for row in record.machines.values()
            if row.retire_after_s and row.datacenter == context.datacenter and record.is_active(row)
        ]
        nodes = lan.members() if members else ()
        alive = {node.name.lower() for node in nodes if node.status is MemberStatus.ALIVE}
        if overdue := absences.poll(members, alive):
            now_s = context.unix_ns() // 10**9
            await context.membership.commit(
                *(Revocation(Revoked.MACHINE, row.enrolment_id, now_s, RETIRED) for row in overdue)
            )
            log.info("retired machines that stayed absent: count=%d", len(overdue))
