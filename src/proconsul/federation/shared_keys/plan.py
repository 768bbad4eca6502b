"""Collects what one round of replication changes at a site, and commits it as one command.

`obstacles` decides which keys may be replaced.

See docs/design/replication.md.
"""

from copy import replace
from functools import partial

from msgspec import Struct, field

from proconsul.domain.kv import sharing as s
from proconsul.federation.shared_keys.obstacles import KeyObstacles
from proconsul.federation.sync.tree import StoredTree
from proconsul.server.context import ServerContext
from proconsul.server.kv.shares import CopyCommand
from proconsul.server.replication.replicator import NAMES_PER_LINE, RoundProgress
from proconsul.util.steps import Steps


class BlockedPrefix(Struct):
    """A prefix that is not copied whole."""

    share: s.SharedPrefix
    obstacles: KeyObstacles


class RoundPlan(Struct):
    """What one round changes. It releases the stored copies that it neither follows nor keeps."""

    stored: dict[str, s.SharedPrefix]
    is_first: bool
    held: set[str] = field(default_factory=set)
    """The prefixes that have a record afterwards."""
    command: CopyCommand = field(default_factory=CopyCommand)
    conflicts: dict[str, BlockedPrefix] = field(default_factory=dict)
    overwritten: list[str] = field(default_factory=list)

    def keep(self, copy: s.SharedPrefix) -> None:
        """Leaves a copy as it is, and read-only, unless it lies within one that follows."""
        if not copy.prefix.startswith(tuple(self.held)):
            self.held.add(copy.prefix)
            if copy.prefix not in self.stored:
                self.command.store(copy)

    def follow(
        self, record: s.SharedPrefix, trees: tuple[StoredTree, StoredTree], stamp: list[int]
    ) -> Steps[None]:
        """Makes the local keys under the record's prefix equal to the received ones."""
        local, received = trees
        command = self.command
        size = command.size
        for key in local.differing_keys(received):
            if key.startswith(record.prefix) and key in received.rows:
                command.write(received.shared_row(key))
            elif key.startswith(record.prefix):
                command.delete(key)
            yield
        self.held.add(record.prefix)
        if command.size > size or not self._is_stored(record):
            command.store(record, stamp)

    def _is_stored(self, record: s.SharedPrefix) -> bool:
        """A first round also stores a later position, by which a promotion compares the copies."""
        copy = self.stored.get(record.prefix)
        if copy and not self.is_first and copy.version.term == record.version.term:
            copy = replace(copy, version=record.version)
        return copy == record

    async def commit(self, context: ServerContext, progress: RoundProgress) -> bool:
        """Returns False if nothing was changed, because a local write came first."""
        command = self.command
        released = sorted(self.stored.keys() - self.held)
        for prefix in released:
            command.release(prefix)
        progress.begin(command.size)
        if command.prefixes:
            await progress.apply(partial(command.commit, context), command.size)
            if not command.is_applied:
                return False
        for prefix in released:
            progress.log.info(
                "the copy of %r has ended: keys that no other copy has are now local", prefix
            )
        if self.overwritten:
            progress.log.warning(
                "replaced or deleted %d local keys, as OverwriteLocalKeys asks: %r",
                len(self.overwritten), sorted(self.overwritten)[:NAMES_PER_LINE],
            )  # fmt: skip
        return True
