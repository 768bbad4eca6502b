"""A secondary's side: it commits what the primary shares with it, unless that would destroy local keys.

The loop and the checks of the primary are those of `server.replication.replicator`. A datacenter that gets no
keys does not run it, and so never asks the primary.
"""

import time
from collections.abc import Awaitable, Callable, Iterator
from copy import replace
from functools import partial

from proconsul.domain.diagnosis.causes import replication
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.deletions import is_handed_over
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse, KnownRows, TreeChanges
from proconsul.domain.kv import sharing as s
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.shared_keys.obstacles import (
    KeyObstacles,
    deleted_keys,
    find_obstacles,
    may_overwrite,
)
from proconsul.federation.shared_keys.plan import BlockedPrefix, RoundPlan
from proconsul.federation.sync.transfer import Transfer
from proconsul.federation.sync.tree import StoredTree, empty_tree
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.server.kv.shares import provenance
from proconsul.server.replication.replicator import Replicator, RoundProgress
from proconsul.state.shared_keys import stamp_of
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.watch import Watch
from proconsul.util.goquote import go_quote
from proconsul.util.listing import some_names

WAIT_NS = 600 * 10**9
"""The longest blocking query that a server allows by default. Nothing else is sent while no key changes."""


class Copies:
    """The replica of shared keys. `settle()` converts the records of a former primary."""

    def __init__(self, context: ServerContext, settle: Callable[[], Awaitable[None]]) -> None:
        self._context = context
        self._settle = settle
        self._local: dict[str, StoredTree] = {}
        self._transfer = Transfer(self._local_tree)
        self._tag = ""
        """The tag of the last response that was committed."""
        self._conflicts: dict[str, BlockedPrefix] = {}
        self.replicator = Replicator(
            name="shared_keys",
            replica=self,
            source=context.primary.source(),
            metrics=context.metrics,
            wall=time.time,
            is_needed=self._is_needed,
        )

    def _entries(self) -> list[SharedKeysConfigEntry]:
        """Returns the replicated entries that may apply here. Only the primary's response decides."""
        context = self._context
        entries = context.store.config_entries.all_of_type(SharedKeysConfigEntry).value
        if context.datacenter in context.membership.roles.primaries:
            return entries
        return [e for e in entries if e.includes(context.datacenter, is_branch=context.is_branch)]

    def _is_needed(self) -> bool:
        return bool(self._context.store.tables.shared_prefixes or self._entries())

    def _watch(self) -> Watch:
        store = self._context.store
        entries = store.config_entries.all_of_type(SharedKeysConfigEntry)
        parts = (store.kv.part(entry.prefix).watch for entry in self._entries())
        # A confinement can add this datacenter to `AllBranches`.
        roles = store.metadata.watch(ROLES)
        return entries.watch.merged(store.kv.shared_prefixes().watch, roles, *parts)

    async def run(self) -> None:
        """Replicates while this datacenter gets keys, and starts again when a conflict has ended."""
        try:
            while True:
                while not self._is_needed():
                    self._forget()
                    await next_change((self._watch(),))
                async with TaskScope("shared-keys") as scope:
                    _ = scope.supervise("replicator", self.replicator.run)
                    watch = self._watch()
                    while self._is_needed() and not await self._has_resolved_conflict():
                        await next_change((watch,))
                        watch = self._watch()
        finally:
            self._conflicts = {}
            if not self._context.is_leader or self._context.config.identity.is_primary:
                self._forget()

    def _forget(self) -> None:
        self._local.clear()
        self._transfer.trees = {}
        self._conflicts = {}

    async def _has_resolved_conflict(self) -> bool:
        """Returns True if local writes have freed a prefix, or a part of one."""
        for prefix, conflict in list(self._conflicts.items()):
            if received := self._transfer.trees.get(prefix):
                local = await self._local_tree(prefix)
                before = conflict.obstacles.free_parts
                conflict.obstacles = await self._obstacles(conflict.share, local, received)
                if not set(conflict.obstacles.free_parts).issubset(before):
                    self._conflicts.pop(prefix, None)
                    return True
        return False

    async def _obstacles(
        self, share: s.SharedPrefix, local: StoredTree, received: StoredTree
    ) -> KeyObstacles:
        context = self._context
        copies = self._copies(share.prefix)
        locked = context.store.tables.locks.part(share.prefix)
        steps = find_obstacles(
            share, (local, received), locked, copies, provenance(context, copies)
        )
        return await run_steps(steps, internal=True)

    def _copies(self, prefix: str) -> list[s.SharedPrefix]:
        """Returns the records that cover some key under the prefix."""
        records = self._context.store.tables.shared_prefixes.values()
        return [record for record in records if s.overlaps(record.prefix, prefix)]

    async def _local_tree(self, prefix: str) -> StoredTree:
        """Returns the tree of the keys as they are at the call."""
        rows = self._context.store.tables.kvs.part(prefix)
        tree = self._local.get(prefix) or empty_tree(SortedRows())
        self._local[prefix] = tree = await run_steps(tree.updated(rows), internal=True)
        return tree

    async def fetch(self, min_index: int, token: str) -> tuple[int, ChangesResponse | None]:
        """Receives the primary's keys. Returns None in place of the response if nothing has changed."""
        context = self._context
        await self._settle()
        stored = {
            prefix: KnownRows(
                stored=(await self._local_tree(prefix)).digest,
                was_original=context.datacenter
                in (record.version.primary, *(record.former_primaries or ())),
            )
            for prefix, record in context.store.kv.shared_prefixes().value.items()
        }
        tag = self._tag if min_index else ""
        response = await self._transfer.run(partial(self._request, min_index, token), stored, tag)
        return response.index, None if response.tag == tag else response

    async def _request(
        self, min_index: int, token: str, request: ChangesRequest
    ) -> ChangesResponse:
        request = replace(
            request,
            token=token,
            min_query_index=min_index if request.tag else 0,
            max_query_time_ns=WAIT_NS,
            site=self._context.datacenter,
        )
        try:
            return await self._context.primary.read(methods.KVS_SHARED_CHANGES, request)
        except UnknownMethodError:
            if self._entries():
                raise
            # The primary has returned to Consul after the sharing ended.
            return ChangesResponse(tag="none")

    async def commit(self, rows: ChangesResponse, last_index: int, progress: RoundProgress) -> None:
        """Makes all copies equal to the response in one step, so that each transaction appears whole."""
        context = self._context
        shares = {changes.share.prefix: changes for changes in rows.shares or ()}
        if not last_index:
            await context.barrier()  # A round that has failed may have left a command in the log.
        while True:
            stamps = {prefix: stamp_of(context.store.tables, prefix) for prefix in shares}
            plan = RoundPlan(context.store.kv.shared_prefixes().value, is_first=not last_index)
            for changes in shares.values():
                await self._add_prefix(plan, changes)
            if any(stamp_of(context.store.tables, prefix) != stamps[prefix] for prefix in shares):
                continue  # A local write has changed the keys meanwhile.
            self._conflicts = plan.conflicts
            if await plan.commit(context, progress):
                break
        for prefix, changes in shares.items():
            if not changes.is_suspended and prefix not in plan.conflicts:
                self._transfer.trees[prefix] = await self._local_tree(prefix)  # to share its memory
        needed = shares.keys() | plan.held
        self._local = {prefix: tree for prefix, tree in self._local.items() if prefix in needed}
        self._tag = rows.tag

    async def _add_prefix(self, plan: RoundPlan, changes: TreeChanges) -> None:
        """Copies a prefix, or else the parts of it that were copied before. Other copies in it stay."""
        share = changes.share
        copies = self._copies(share.prefix)
        if not changes.is_suspended:
            trees = await self._local_tree(share.prefix), self._transfer.trees[share.prefix]
            obstacles = await self._obstacles(share, *trees)
            parts = obstacles.free_parts
            if may_overwrite(changes, obstacles, copies):
                parts = [share.prefix]
                plan.overwritten += obstacles.keys
            elif obstacles.keys:
                plan.conflicts[share.prefix] = BlockedPrefix(share, obstacles)
            await self._save_deletions(share, trees, parts)
            for part in parts:
                stamp = stamp_of(self._context.store.tables, part)
                await run_steps(
                    plan.follow(replace(share, prefix=part), trees, stamp), internal=True
                )
        for copy in copies:
            plan.keep(replace(copy, prefix=max(copy.prefix, share.prefix, key=len)))

    async def _save_deletions(
        self, share: s.SharedPrefix, trees: tuple[StoredTree, StoredTree], parts: list[str]
    ) -> None:
        """Saves as conflicts the keys that a forced promotion is about to bring back into these parts."""
        context = self._context
        for copy in () if context.is_branch else self._copies(share.prefix):
            version = copy.version
            is_lossless = is_handed_over(context.membership.roles, version.primary, version.epoch)
            if version.term != share.version.term and not is_lossless:
                steps = deleted_keys(share, trees, copy, context.datacenter)
                keys = await run_steps(steps, internal=True)
                returning = [key for key in keys if key.startswith(tuple(parts))]
                if returning and context.primary.save_deleted_keys:
                    await context.primary.save_deleted_keys(version.epoch, returning)

    def findings(self) -> Iterator[Finding]:
        """Yields a finding for each prefix that is not copied whole, because that would destroy keys."""
        here = self._context.datacenter
        primary = self._context.primary.datacenter
        for prefix, conflict in self._conflicts.items():
            if conflict.obstacles.diverged:
                cause = replication.KEYS_DIVERGED
                reason = f"its copy may have changes that {primary} lacked at its promotion"
            else:
                cause = replication.KEYS_CONFLICT
                reason = (
                    f"it has keys of its own there that are locked, or not the same in {primary}"
                )
            following = [go_quote(part) for part in conflict.obstacles.free_parts]
            exception = f" other than those under {some_names(following)}" if following else ""
            keys = conflict.obstacles.keys
            yield cause.found(
                f"{here} gets no shared keys under {go_quote(prefix)}{exception}, because {reason}. The"
                f" number of keys that differ is {len(keys)}",
                datacenter=here,
                values={"prefix": prefix},
            )
