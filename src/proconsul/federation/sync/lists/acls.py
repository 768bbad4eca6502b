"""Copies policies, roles and tokens into a secondary's Raft by lists.

Follows agent/consul/acl_replication.go. The hashes in the primary's list show which rows
differ. Only those rows are fetched whole, and committed in batches. `acl_kinds` has the code that is specific
to policies, roles or tokens.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, NamedTuple

from msgspec import UNSET, Raw

from proconsul.domain.acl.requests import ACLReplicationStatus
from proconsul.domain.base import ZERO_TIME, encode, raw_time
from proconsul.domain.errors import PermissionDeniedError
from proconsul.federation.sync.lists.acl_kinds import (
    ReplicatedKind,
    ReplicatedPolicies,
    ReplicatedRoles,
    ReplicatedTokens,
    ReplicationError,
)
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.batches import BATCH_DELETES_MAX, batches
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import RateLimits, Replicator, RoundProgress
from proconsul.telemetry.timing import timed
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps, batched

RATE_LIMITS = RateLimits(applies_per_s=100.0, applies_burst=10)


class ReplicationDiff(NamedTuple):
    """The IDs of the rows to delete, and of those to fetch and write."""

    deletes: list[str]
    upserts: list[str]


class AclChanges(NamedTuple):
    """The ids to delete, and the complete rows to write."""

    deletes: list[str]
    updates: Sequence[Any]


def difference(
    local: Iterable[tuple[str, object]], remote: Iterable[tuple[str, object]]
) -> Steps[ReplicationDiff]:
    """Compares (id, version) of our rows and the primary's. Indexes would mislead after a restore.

    Rows without an id (tokens that are not upgraded yet) are passed over.
    """
    ours: dict[str, object] = {}
    upserts: list[str] = []
    for row_id, version in local:
        ours[row_id] = version
        yield
    ours.pop("", None)
    for row_id, version in remote:
        if row_id and ours.pop(row_id, None) != version:
            upserts.append(row_id)
        yield
    return ReplicationDiff(sorted(ours), sorted(upserts))


class AclReplica:
    """The `Replica` of one kind of ACLs."""

    def __init__(self, context: ServerContext, kind: ReplicatedKind) -> None:
        self._context = context
        self._kind = kind

    def _timed(self, what: str) -> AbstractContextManager[None]:
        name = f"consul.leader.replication.acl.{self._kind.noun}.{what}"
        return timed(self._context.metrics, name)

    async def fetch(self, min_index: int, token: str) -> tuple[int, AclChanges]:
        """Returns the primary's index and what differs. Its lists are denied rather than filtered."""
        kind = self._kind
        if not token:
            raise PermissionDeniedError("no replication token is set")
        with _naming(f"retrieve remote ACL {kind.plural}"), self._timed("fetch"):
            index, listed = await kind.listed(min_index, token)
        local = await kind.mine()
        versions = (
            ((kind.key(row), kind.version(row)) for row in rows) for rows in (local, listed)
        )
        todo = await run_steps(difference(*versions), internal=True)
        with _naming(f"retrieve ACL {kind.noun} updates"):
            updates = await kind.whole(todo.upserts, listed, token)
            if len(updates) < len(todo.upserts):  # They were deleted meanwhile, or filtered.
                missing = set(todo.upserts).difference(map(kind.key, updates))
                if missing.intersection(map(kind.key, (await kind.listed(0, token))[1])):
                    raise ProconsulError("the primary lists rows that it did not return")
        return index, AclChanges(todo.deletes + kind.commands.superseded(updates), updates)

    async def commit(self, rows: AclChanges, _last_index: int, progress: RoundProgress) -> None:
        """Commits the deletions, and then the new and changed rows."""
        with self._timed("apply"):
            await self._commit(rows, progress)

    async def _commit(self, todo: AclChanges, progress: RoundProgress) -> None:
        kind = self._kind
        updates = todo.updates
        progress.begin(len(todo.deletes) + len(updates))
        with _naming(f"delete local ACL {kind.plural}"):
            for ids in batched(todo.deletes, BATCH_DELETES_MAX):
                await progress.apply(
                    partial(self._context.apply, *kind.commands.deletion(ids)), len(ids)
                )
                progress.log_deleted(ids)
        updates = [*kind.commands.displaced(updates), *updates]
        progress.begin(len(updates))
        with _naming(f"update local ACL {kind.plural}"):
            for batch in batches(updates, lambda row: len(encode(row))):
                await progress.apply(
                    partial(self._context.apply, *kind.commands.upsert(batch)), len(batch)
                )


@contextmanager
def _naming(what: str) -> Iterator[None]:
    """Adds the step that failed to the message of an error."""
    try:
        yield
    except ReplicationError:
        raise
    except (ProconsulError, TimeoutError) as error:
        raise ReplicationError(f"failed to {what}: {error or 'deadline exceeded'}") from error


class AclReplication:
    """The loops of a secondary's leader, and what they report.

    Policies and roles are always replicated, tokens only if the configuration says so.
    """

    def __init__(
        self,
        context: ServerContext,
        wall: Callable[[], float] = time.time,
        limits: RateLimits = RATE_LIMITS,
    ) -> None:
        self._identity = context.config.identity
        self._with_tokens = context.config.acl.enable_token_replication
        kinds: list[ReplicatedKind] = [ReplicatedPolicies(context), ReplicatedRoles(context)]
        if self._with_tokens:
            kinds.append(ReplicatedTokens(context))
        self.loops = {
            kind.noun: Replicator(
                name=f"acl.{kind.noun}",
                replica=AclReplica(context, kind),
                source=context.primary.source(),
                metrics=context.metrics,
                wall=wall,
                limits=limits,
                metrics_prefix=f"consul.leader.replication.acl.{kind.noun}",
            )
            for kind in kinds
        }
        self.by_kind = {f"acl-{kind.plural}": self.loops[kind.noun] for kind in kinds}

    def status(self) -> ACLReplicationStatus:
        """Returns the response of `/v1/acl/replication`. Its times are whole seconds."""
        of = {noun: loop.status for noun, loop in self.loops.items()}
        tokens = of.get("token")
        return ACLReplicationStatus(
            enabled=True,
            running=any(status.running for status in of.values()),
            source_datacenter=self._identity.primary_datacenter,
            replication_type="tokens" if self._with_tokens else "policies",
            replicated_index=of["policy"].committed_index,
            replicated_role_index=of["role"].committed_index,
            replicated_token_index=tokens.committed_index if tokens else 0,
            raw_last_success=_rounded_time(max(status.last_success for status in of.values())),
            raw_last_error=_rounded_time(max(status.last_failure for status in of.values())),
            last_error_message=max(status.last_error for status in of.values()) or UNSET,
        )


def _rounded_time(seconds: float) -> Raw:
    """Returns a time rounded to the second, or Go's zero time for 0."""
    return ZERO_TIME if not seconds else raw_time(round(seconds) * 1_000_000_000)
