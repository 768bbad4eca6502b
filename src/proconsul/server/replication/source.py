"""The primary datacenter as the source of a secondary's replication.

A primary that has lost its data is another cluster, and replication is suspended until it is restored or an
operator runs `federation follow-primary`. Without ACLs, a secondary that has missed a rotation of the CA
until the old root was removed raises a false alarm. So may a very old snapshot.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from proconsul.domain.errors import ForeignPrimaryError, NoLeaderError
from proconsul.domain.federation.generations import latest_lineage, superseding
from proconsul.rpc import methods
from proconsul.rpc.caller import with_options
from proconsul.rpc.methods.branches import ServerGeneration
from proconsul.rpc.methods.operator import RaftStatsRequest
from proconsul.rpc.table import Empty, Method
from proconsul.runtime.scope import gather_in_order
from proconsul.server.replication.fingerprint import (
    FINGERPRINT,
    Fingerprint,
    federation_fingerprint,
    fetch_fingerprint,
    stored_fingerprint,
)
from proconsul.server.replication.permissions import FilteredResource, require_read_all
from proconsul.server.replication.replicator import ReplicationSource

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.replication")


class Primary:
    """Reads in the primary, and checks that it is still the same cluster. Only the leader uses it."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._storing = asyncio.Lock()
        self._epoch = 0
        """How often an operator has accepted another cluster."""
        self.reconcile: Callable[[str], Awaitable[None]] | None = None
        """Gets the token, and has to succeed before anything is copied. It saves conflicts."""
        self.save_deleted_keys: Callable[[int, list[str]], Awaitable[None]] | None = None
        """Gets the epoch of a copy of shared keys and the keys that it lacks, and saves the conflicts."""
        self._reconciling = asyncio.Lock()
        self._expected: object = None

    @property
    def datacenter(self) -> str:
        return self._context.config.identity.primary_datacenter

    async def read[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """Makes a consistent read. A server that is still catching up would report rows as missing."""
        request = with_options(request, datacenter=self.datacenter, require_consistent=True)
        if self._context.is_branch:
            method = methods.IN_A_BRANCH.get(method, method)
        return await self._context.call_datacenter(method, self.datacenter, request)

    def source(self, filtered_by: FilteredResource | None = None) -> ReplicationSource:
        """Returns the source for a replicator. `filtered_by` is the ACL resource that filters its list."""
        context = self._context
        verify = partial(self.verify, filtered_by=filtered_by)
        return ReplicationSource(self._token, context.primary_appeared, verify)

    def _token(self) -> str:
        """Returns the replication token. A branch has none, so a confinement starts a full comparison."""
        return "" if self._context.is_branch else self._context.config.replication_token()

    async def verify(self, token: str, filtered_by: FilteredResource | None = None) -> object:
        """Does the same as `check`, and returns only once our rows may be replaced."""
        if self.reconcile is not None:
            async with self._reconciling:
                await self.reconcile(token)
        return await self.check(token, filtered_by)

    async def expect_promoted(self) -> None:
        """Accepts a primary with other servers and CA roots, but only with the same trust domain and ACLs."""
        context = self._context
        # Failed attempts do not write again, unless a snapshot was restored.
        attempt = context.membership.roles.latest, context.store.connect.roots().watch.generation
        async with self._storing:
            if attempt != self._expected:
                await context.put_record(FINGERPRINT, federation_fingerprint(context.store))
                self._expected = attempt

    async def check(self, token: str, filtered_by: FilteredResource | None = None) -> object:
        """Checks the cluster and the token. Returns a value that changes when either of them does.

        Raises `ForeignPrimaryError`, other `ProconsulError`s, or `TimeoutError`.
        """
        if filtered_by is None:
            return await self._verify_cluster(token)
        return await gather_in_order(
            self._verify_cluster(token),
            require_read_all(self.read, self.datacenter, token, filtered_by),
        )

    async def _verify_generation(self) -> None:
        """The servers from before a recovery have the same fingerprint, and may not know of it yet."""
        context = self._context
        name = self.datacenter
        record = context.membership.current
        if not latest_lineage(record, name).generation:
            return
        call = context.call_datacenter
        if context.is_branch:
            server = await call(methods.BRANCH_GENERATION, name, Empty())
        else:
            stats = await call(methods.STATUS_RAFT_STATS, name, RaftStatsRequest(report=True))
            server = ServerGeneration.of(stats.report or None)
        if server.lineage and superseding(record, name, server.lineage, server.last_term):
            raise NoLeaderError(f"{server.name} has the state from before {name} was recovered")

    async def _verify_cluster(self, token: str) -> int:
        context = self._context
        await self._verify_generation()
        while True:
            known = stored_fingerprint(context.store)
            seen = await fetch_fingerprint(self.read, known, token)
            async with self._storing:
                if known != stored_fingerprint(context.store):
                    continue  # Another loop stored a fingerprint, which may be newer than `seen`.
                mismatch = known.mismatch(seen)
                context.metrics.gauge(
                    "consul.leader.replication.foreign_primary", int(bool(mismatch))
                )
                if mismatch:
                    raise ForeignPrimaryError(self.datacenter, mismatch.reason)
                if (updated := known.updated(seen)) != known:
                    await context.put_record(FINGERPRINT, updated)
                return self._epoch

    async def follow(self) -> bool:
        """Accepts the cluster that now answers as the primary. Returns False if it is the known one."""
        context = self._context
        async with self._storing:
            known = stored_fingerprint(context.store)
            seen = await fetch_fingerprint(self.read, known, context.config.replication_token())
            if not (reason := known.mismatch(seen)):
                return False
            self._epoch += 1
            await context.put_record(FINGERPRINT, Fingerprint().updated(seen))
        log.warning("an operator accepted another cluster as %s: %s", self.datacenter, reason)
        context.primary_appeared.fire()
        return True
