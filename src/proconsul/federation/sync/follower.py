"""Chooses how a site's leader replicates one unit: by its changes, or else by lists.

Lists are for Consul on either side, and for a replication token that may not read everything. A full member
uses them only after it has seen such an obstacle, because they do not arrive whole. A branch never does.

A server here that is down and unknown may also be one of Consul. A site whose token was refused asks for
changes again when the token changes, within 10 s of a change in a list, and otherwise every five minutes.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Sequence

from proconsul.domain.federation.sync import RowKind, UnitChangesRequest
from proconsul.federation.sync.replica import (
    ListsNeededError,
    UnitReplica,
    call_primary,
    obstacle,
    require_no_obstacle,
)
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import TOKEN_POLL_S, RateLimits, Replicator
from proconsul.util.errors import ProconsulError

PROBE_S = 300.0
"""How often an idle site asks a primary that has refused it. A new token or server makes it ask sooner."""
ACTIVE_PROBE_S = 10.0
"""How often a site asks while its lists change or fail. Its token may have got more permissions."""
RATE_LIMITS = RateLimits(rounds_per_s=15.0, rounds_burst=30)
"""A round has three calls, and a branch may make 50 in a second."""


class Follower:
    """Replicates one unit.

    `lists` has the list replicators of its kinds, by the names that reports use. They run only as the
    fallback. At other times, they show the status of the replication by changes.
    """

    def __init__(
        self,
        context: ServerContext,
        name: str,
        kinds: Sequence[RowKind],
        lists: Mapping[str, Replicator],
        new_replica: Callable[[], UnitReplica],
    ) -> None:
        self._context = context
        self._name = name
        self._kinds = kinds
        self._lists = lists
        self._new_replica = new_replica
        self._log = logging.getLogger(f"proconsul.replication.{name}")

    async def run(self) -> None:
        """Replicates until it is cancelled."""
        while True:
            try:
                await self._follow_changes()
            except ListsNeededError as error:
                self._log.info("comparing whole lists, because %s", error)
            async with TaskScope(f"{self._name}-lists") as scope:
                for kind, loop in self._lists.items():
                    _ = scope.supervise(kind, loop.run)
                await self._until_unobstructed()
            self._log.info("asking the primary for changes in place of lists")

    async def _follow_changes(self) -> None:
        context = self._context
        require_no_obstacle(context)
        source = context.primary.source()._replace(
            conditions=lambda: (obstacle(context), context.raft_servers().capabilities)
        )
        replicator = Replicator(
            name=self._name,
            replica=self._new_replica(),
            source=source,
            metrics=context.metrics,
            wall=time.time,
            limits=RATE_LIMITS,
            stands_for=list(self._lists.values()),
        )
        await replicator.run()

    async def _until_unobstructed(self) -> None:
        context = self._context
        clock = asyncio.get_running_loop().time
        token = context.primary.source().token
        refused = token(), obstacle(context)
        activity = self._activity()
        probed_at = clock()
        while True:
            await next_poll(TOKEN_POLL_S)
            conditions = token(), obstacle(context)
            interval_s = PROBE_S if self._activity() == activity else ACTIVE_PROBE_S
            if conditions != refused or clock() >= probed_at + interval_s:
                refused = conditions
                activity = self._activity()
                probed_at = clock()
                if not await self._is_refused(token()):
                    return

    def _activity(self) -> list[tuple[int, int]]:
        """Returns a value that changes whenever a list has changed or failed."""
        return [(loop.status.primary_index, loop.status.failures) for loop in self._lists.values()]

    async def _is_refused(self, token: str) -> bool:
        """Returns True if an obstacle is known, or the primary responds with a refusal.

        A failed call is no refusal. Otherwise, lists would still be running when the primary returns.
        """
        try:
            await call_primary(self._context, self._kinds, UnitChangesRequest(token=token))
        except ListsNeededError:
            return True
        except ProconsulError, TimeoutError:
            return False
        return False
