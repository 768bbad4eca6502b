"""A secondary's side: it commits what the primary shares with it, unless that would destroy local keys.

The loop and the evidence of ADR 17 are those of `server.replication.replicator`. A datacenter that gets no
keys does not run it, and so never asks the primary.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from msgspec import Struct, field
from msgspec.structs import replace

from proconsul.domain.diagnosis.causes import replication
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.kv import sharing as s
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.shared_keys.transfer import Transfer
from proconsul.federation.shared_keys.tree import KeyTree
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.server.kv.shares import CopyCommand
from proconsul.server.replication.replicator import NAMES_PER_LINE, Replicator, RoundProgress
from proconsul.state.shared_keys import stamp_of
from proconsul.state.watch import Watch
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps

WAIT_NS = 600 * 10**9
"""The longest blocking query that a server allows by default. Nothing else is sent while no key changes."""


class Copies:
    """The replica of shared keys. `settle()` converts the records of a former primary."""

    def __init__(self, context: ServerContext, settle: Callable[[], Awaitable[None]]) -> None:
        self._context = context
        self._settle = settle
        self._local: dict[str, KeyTree] = {}
        self._transfer = Transfer(self._local_tree)
        self._tag = ""
        """The tag of the last response that was committed."""
        self._conflicts: dict[str, int] = {}
        """By prefix: the number of keys that a copy would destroy."""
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
        for prefix in list(self._conflicts):
            local = await self._local_tree(prefix)
            if prefix in self._conflicts and (received := self._transfer.trees.get(prefix)):
                self._conflicts[prefix] = len(self._keys_at_risk(prefix, local, received))
                if not self._conflicts[prefix]:
                    del self._conflicts[prefix]
                    return True
        return False

    def _keys_at_risk(self, prefix: str, local: KeyTree, received: KeyTree) -> set[str]:
        """Returns the local keys that a copy would change, delete or unlock."""
        changed = (key for key in local.differing_keys(received) if key in local.rows)
        return {*changed, *self._context.store.tables.locks.part(prefix)}

    async def _local_tree(self, prefix: str) -> KeyTree:
        """Returns the tree of the keys as they are at the call."""
        rows = self._context.store.tables.kvs.part(prefix)
        tree = self._local.get(prefix) or KeyTree.empty()
        self._local[prefix] = tree = await run_steps(tree.updated(rows), internal=True)
        return tree

    async def fetch(self, min_index: int, token: str) -> tuple[int, s.KeyChanges | None]:
        """Receives the primary's keys. Returns None in place of the response if nothing has changed."""
        context = self._context
        await self._settle()
        stored = {
            prefix: s.KnownKeys(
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
        self, min_index: int, token: str, tag: str, known: list[s.KnownKeys]
    ) -> s.KeyChanges:
        request = s.KeyChangesRequest(
            token=token,
            min_query_index=min_index if tag else 0,
            max_query_time_ns=WAIT_NS,
            site=self._context.datacenter,
            tag=tag,
            known=known,
        )
        try:
            return await self._context.primary.read(methods.KVS_SHARED_CHANGES, request)
        except UnknownMethodError:
            if self._entries():
                raise
            # The primary was downgraded after the sharing ended.
            return s.KeyChanges(tag="none")

    async def commit(self, rows: s.KeyChanges, last_index: int, progress: RoundProgress) -> None:
        """Makes all copies equal to the response in one step, so that each transaction appears whole."""
        context = self._context
        shares = {changes.share.prefix: changes for changes in rows.shares or ()}
        if not last_index:
            await context.barrier()  # A round that has failed may have left a command in the log.
        while True:
            stamps = {prefix: stamp_of(context.store.tables, prefix) for prefix in shares}
            plan = _Plan(released=sorted(context.store.tables.shared_prefixes.keys() - shares))
            for changes in shares.values():
                if not changes.is_suspended:
                    await self._add_prefix(plan, changes, is_first=not last_index)
            if any(stamp_of(context.store.tables, prefix) != stamps[prefix] for prefix in shares):
                continue  # A local write has changed the keys meanwhile.
            self._conflicts = plan.conflicts
            if await plan.commit(context, progress):
                break
        for prefix, changes in shares.items():
            if not changes.is_suspended and prefix not in plan.conflicts:
                self._transfer.trees[prefix] = await self._local_tree(prefix)  # to share its memory
        self._local = {prefix: tree for prefix, tree in self._local.items() if prefix in shares}
        self._tag = rows.tag

    async def _add_prefix(self, plan: _Plan, changes: s.ShareChanges, *, is_first: bool) -> None:
        """Decides whether the keys of one prefix are replaced."""
        share = changes.share
        prefix = share.prefix
        tables = self._context.store.tables
        stamp = stamp_of(tables, prefix)
        stored = tables.shared_prefixes.get(prefix)
        local = await self._local_tree(prefix)
        received = self._transfer.trees[prefix]
        copy = stored if stored and share.inherits(stored, local.digest) else None
        is_ancestor = copy is not None and share.continues(copy, local.digest)
        at_risk = set() if is_ancestor else self._keys_at_risk(prefix, local, received)
        if at_risk and (copy or not changes.overwrites):
            plan.conflicts[prefix] = len(at_risk)
            if stored and not copy:  # The sharing has ended and begun again.
                plan.released.append(prefix)
            return
        plan.overwritten += at_risk
        is_current = (
            copy
            and copy.version.term == share.version.term
            and replace(copy, version=share.version) == share
        )
        # A first round also stores a later position, which a promotion compares with those of other copies.
        if local.digest != received.digest or not is_current or (is_first and copy != share):
            plan.command.store(share, stamp)
            await run_steps(_add_rows(plan.command, local, received), internal=True)

    def findings(self) -> Iterator[Finding]:
        """Yields a finding for each prefix that is not copied, because that would destroy keys."""
        here = self._context.datacenter
        primary = self._context.primary.datacenter
        for prefix, count in self._conflicts.items():
            if prefix in self._context.store.tables.shared_prefixes:
                cause = replication.KEYS_DIVERGED
                reason = f"its copy may have changes that {primary} lacked at its promotion"
            else:
                cause = replication.KEYS_CONFLICT
                reason = (
                    f"it has keys of its own there that are locked, or not the same in {primary}"
                )
            yield cause.found(
                f"{here} gets no shared keys under {go_quote(prefix)}, because {reason}. The number of"
                f" keys that differ is {count}",
                datacenter=here,
                values={"prefix": prefix},
            )


class _Plan(Struct):
    """What one round changes."""

    released: list[str]
    """The prefixes whose copies become local keys."""
    command: CopyCommand = field(default_factory=CopyCommand)
    conflicts: dict[str, int] = field(default_factory=dict)
    overwritten: list[str] = field(default_factory=list)

    async def commit(self, context: ServerContext, progress: RoundProgress) -> bool:
        """Returns False if nothing was changed, because a local write came first."""
        command = self.command
        for prefix in self.released:
            command.release(prefix)
        progress.begin(command.size)
        if command.prefixes:
            await progress.apply(partial(command.commit, context), command.size)
            if not command.is_applied:
                return False
        for prefix in self.released:
            progress.log.info(
                "the keys under %r are no longer shared, and stay as local keys", prefix
            )
        if self.overwritten:
            progress.log.warning(
                "replaced or deleted %d local keys, as OverwriteLocalKeys asks: %r",
                len(self.overwritten), sorted(self.overwritten)[:NAMES_PER_LINE],
            )  # fmt: skip
        return True


def _add_rows(command: CopyCommand, local: KeyTree, received: KeyTree) -> Steps[None]:
    for key in local.differing_keys(received):
        if key in received.rows:
            command.write(received.shared_row(key))
        else:
            command.delete(key)
        yield
