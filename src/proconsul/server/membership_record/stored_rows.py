"""The rows of the membership record in a server's Raft state. Reads and writes cost as much as the change."""

from typing import TYPE_CHECKING

from proconsul.compat.capabilities import Capability
from proconsul.compat.servers import Requirement
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.federation.tombstones import TOMBSTONES
from proconsul.state.table import METADATA

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext


class StoredMembership:
    """Follows the state, and writes to it on the leader."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._rows: dict[str, str] = {}
        """The encoded rows at the last `read_changes`."""
        self._last_write: tuple[int, int] | None = None
        self._store_version = -1
        self._written: Membership | None = None
        """The argument of the last complete `write`. None if anything else has changed the rows since."""
        self._expected: dict[str, str] = {}
        """The changes of the last `write`."""

    def read_changes(self) -> dict[str, str]:
        """Returns the encoded rows that were added or replaced since the last call."""
        store = self._context.store
        metadata = store.metadata
        since, self._store_version = self._store_version, store.version
        last_write = metadata.last_write(), store.generation
        if last_write == self._last_write:
            return {}
        self._last_write = last_write
        if (keys := store.changed_since(since, METADATA.index)) is None:
            found = dict.fromkeys(self._rows, "") | metadata.with_prefix(KEY_PREFIXES)
        else:
            rows = (metadata.row(key) for key in sorted(keys) if key.startswith(KEY_PREFIXES))
            found = {row.key: row.value for row in rows}
        changed = {}
        for key, value in found.items():
            if self._rows.get(key, "") == value:
                continue
            if self._expected.pop(key, None) != value:
                self._written = None
            if value:
                self._rows[key] = changed[key] = value
            else:
                del self._rows[key]
        return changed

    async def write(self, record: Membership) -> None:
        """Makes the state equal to `record`, which includes all results of `read_changes` up to now.

        Each row is one entry of the log, in the order of `Membership.encode`. Deletions come last.
        Calls must not overlap. Raises Raft's errors, and `DomainError` beside a server of Consul.
        """
        changes = self._changes_for(record)
        self._written = record
        if record.tombstones and not self._context.raft_servers().has(Capability.PRUNING):
            # A server that may be Consul cannot store tombstones, so the revocations stay.
            prefix = TOMBSTONES.key()
            changes = {
                key: row for key, row in changes.items() if row and not key.startswith(prefix)
            }
            self._written = None
        self._expected = dict(changes)
        try:
            for key, value in changes.items():
                self._check_servers()
                await self._context.set_metadata(key, value)
        except BaseException:
            self._written = None
            raise

    def _changes_for(self, record: Membership) -> dict[str, str]:
        """Returns the values to write. An empty one deletes a row that the record has dropped."""
        if self._written is None:
            before = self._rows
            after = record.encode()
        else:
            before = self._written.since(record).encode()
            after = record.since(self._written).encode()
        if self._context.config.agent_ca.enabled:  # Otherwise `record` has only the roles.
            after |= {key: "" for key in before if key not in after}
        return {key: value for key, value in after.items() if self._rows.get(key, "") != value}

    def _check_servers(self) -> None:
        needed = [Requirement("the membership record", Capability.RECORDS)]
        problem = self._context.raft_servers().unstorable(needed)
        if problem and not self._context.store.metadata.has_records():
            raise DomainError(problem.reason)
