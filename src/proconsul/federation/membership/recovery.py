"""How the leader of a recovered datacenter completes its record, and finds its agents.

`setup -from-snapshot` merges the copies of the membership record that it can reach. The others may be
reachable only through this datacenter's gateways, which need a server. `rpc.policy` therefore serves
those first.

For up to 45 s, the servers hand out no intentions, and accept no writes of ACLs or of the mesh's settings. A
gateway or server that was revoked since the snapshot is served during that time. The leader contacts the
agents at their addresses in the snapshot's catalog, until each has joined or is revoked.

A datacenter may have joined after the snapshot. Until a recovered primary has heard from the earlier
datacenters, it therefore calls all of them, adopts their roots of the mesh, and can remove a datacenter that
it does not know. If none responds, this ends once a leader has waited for 72 hours. The rule for founding
datacenters in `enrolment.founding` has no time limit.

See docs/design/consensus.md.
"""

import asyncio
import logging
from contextlib import suppress

from msgspec import structs

from proconsul.domain.federation.recovery import RECOVERY, Recovery
from proconsul.enrolment import founding
from proconsul.enrolment.invitations import record_gap
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.gossip.pool import GossipPool
from proconsul.rpc.policy import RECOVERY_WAIT_S
from proconsul.runtime.backoff import Backoff
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

RETRY_S = 1.0
SEARCH_PAUSE_S_MAX = 15.0
WITNESS_PAUSE_S = 2.0
JOINS_MAX = 64
UNCONFIRMED_S_MAX = 72 * 3600.0
"""As long as gossip looks for a failed member. A sole datacenter has nobody to confirm its recovery."""


class SnapshotRecovery:
    """The leader routines that finish a recovery from a snapshot."""

    def __init__(
        self, context: ServerContext, lan: GossipPool, exchange: MembershipExchange
    ) -> None:
        self._context = context
        self._lan = lan
        self._exchange = exchange

    def subsystem(self) -> Subsystem:
        """Returns the loops. There are none without the managed CA."""
        if not self._context.config.agent_ca.enabled:
            return Subsystem([])
        routines = {
            "recovery-copies": self._merge_copies,
            "recovery-agents": self._find_agents,
            "recovery-witnesses": self._await_witnesses,
        }
        return Subsystem([], leader_routines=routines)

    async def _merge_copies(self) -> None:
        if not (recovery := self._context.store.metadata.get(RECOVERY).value):
            return
        if unheard := self._unheard():
            log.warning(
                "waiting up to %g s for the membership record of %s", RECOVERY_WAIT_S, unheard
            )
        with suppress(TimeoutError):
            async with asyncio.timeout(RECOVERY_WAIT_S):
                while self._unheard():
                    await self._exchange.spread()
                    await asyncio.sleep(RETRY_S)
        if unheard := self._unheard():
            log.error(
                "serving the snapshot without the membership record of %s: later promotions, removals"
                " and revocations take effect only at the first contact", unheard,
            )  # fmt: skip
        await self._context.membership.commit()
        await self._update(awaited=())
        with suppress(TimeoutError):
            async with asyncio.timeout(UNCONFIRMED_S_MAX):
                while not (recovery.is_confirmed or self._has_all_copies(recovery)):
                    await self._context.membership.changed.wait(SEARCH_PAUSE_S_MAX)
        await self._context.membership.commit()
        await self._update(started_ns=0)

    def _has_all_copies(self, recovery: Recovery) -> bool:
        """A datacenter that was founded after the recovery knows no more than this one."""
        members = self._context.membership.current.members()
        earlier = {
            machine.datacenter
            for machine in members
            if machine.enrolled_s < recovery.started_ns // 10**9
        }
        earlier.discard(self._context.datacenter)
        unheard = earlier - self._exchange.exchanged_at.keys()
        roles = self._context.membership.roles
        return unheard != earlier and unheard <= roles.branches | roles.often_offline

    async def _await_witnesses(self) -> None:
        """A secondary does this too, because it may be promoted when its witnesses are gone."""
        context = self._context
        while not context.is_branch:
            record = context.membership.refresh()
            gap = await record_gap(context)
            witnesses = founding.witnesses(context, gap)
            unheard = witnesses - self._exchange.exchanged_at.keys()
            # One witness may have been cut off, so all are needed, except those that are often offline.
            if unheard != witnesses and unheard <= context.membership.roles.often_offline:
                await founding.close_gap(context, gap)
            elif context.membership.current is record:
                # An exchange that brings no news changes nothing in the record.
                await context.membership.changed.wait(WITNESS_PAUSE_S if witnesses else None)

    def _unheard(self) -> str:
        recovery = self._context.store.metadata.get(RECOVERY).value
        roles = self._context.membership.roles
        settled = roles.removed.union(self._exchange.exchanged_at)
        if self._context.is_branch:  # Branches do not exchange the record with each other.
            settled |= roles.branches
        return ", ".join(
            name for name in (recovery.awaited if recovery else ()) if name not in settled
        )

    async def _find_agents(self) -> None:
        """Joins the agents of the snapshot, which may know only the addresses of the lost servers."""
        context = self._context
        lan = self._lan
        backoff = Backoff(RETRY_S, SEARCH_PAUSE_S_MAX)
        while (recovery := context.store.metadata.get(RECOVERY).value) and recovery.missing:
            listed = {
                machine.node for machine in context.membership.current.members(context.datacenter)
            }
            missing = {
                node: host
                for node, host in recovery.missing.items()
                if not lan.member(node)
                and (node.lower() in listed or context.store.catalog.node_row(node))
            }
            await self._update(missing=missing)
            if missing:
                with suppress(ProconsulError):
                    await lan.join(
                        context.rng.sample([*missing.values()], min(len(missing), JOINS_MAX))
                    )
            await backoff.wait()

    async def _update(self, **changes: object) -> None:
        def change(old: Recovery | None) -> Recovery | None:
            new = old and structs.replace(old, **changes)
            return new if new and (new.awaited or new.missing or not new.is_confirmed) else None

        await self._context.update_record(RECOVERY, change)
