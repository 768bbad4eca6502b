"""Encodes this node's table for a push/pull, and merges the table of a peer, both in steps.

`streams` carries the tables, and decides when the next step runs.
"""

from collections.abc import Sequence
from itertools import islice

from proconsul.gossip.core.memberlist.membership import MemberTable
from proconsul.gossip.core.memberlist.types import Delegate, GossipNode
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps, batched
from proconsul.wire.memberlist import NodeRow, NodeState, encode_row
from proconsul.wire.memberlist_stream import PushPull, join_push_pull

# How many rows are handled in one step, which should take less than half of the pause between steps.
_ENCODE_BATCH = 250
_COMPARE_BATCH = 2000
_VALIDATE_BATCH = 50

# How many known rows one step merges. A new or changed row takes 0.1 ms, as long as 25 known rows.
_MERGE_BATCH = 500
_CHANGED_ROW_COST = 25

_MERGED_PER_CALL = 10
"""After this many rows, the merge checks whether its step is over."""
_VERSIONS_MAX = 1000
"""How many different versions the nodes of a table may have. Real clusters have two or three."""


class TableExchange:
    """Encodes our table and merges a peer's. These are the two halves of a push/pull."""

    def __init__(self, delegate: Delegate, membership: MemberTable) -> None:
        self._delegate = delegate
        self._membership = membership
        self.now = 0.0
        """The time of the present step."""

    def encode(self, join: bool) -> Steps[bytes]:
        """Returns our push/pull, without compression or encryption."""
        rows = self._membership.rows()
        encoded: list[bytes] = []
        while batch := [encode_row(row) for row in islice(rows, _ENCODE_BATCH)]:
            encoded += batch
            if len(batch) == _ENCODE_BATCH:
                yield
        return join_push_pull(join, encoded, self._delegate.local_state(join))

    def merge(self, message: PushPull, join: bool, *, solicited: bool) -> Steps[Refusal | None]:
        """Merges a peer's table, `solicited` if we requested it. Returns why it is refused, or None."""
        refusal = yield from self._incompatible(message.rows)
        if refusal is None and join:
            refusal = yield from self._refusal(message.rows)
        refusal = refusal or self._delegate.notify_table(message.rows)
        if refusal is not None:
            return refusal
        cost = 0
        solicited = solicited and not self._membership.is_large_cluster
        for batch in batched(message.rows, _MERGED_PER_CALL):
            cost += len(batch) + _CHANGED_ROW_COST * self._membership.merge(
                batch, self.now, solicited=solicited
            )
            if cost >= _MERGE_BATCH:
                cost = 0
                yield
        if message.user_state is not None:
            yield from self._delegate.merge_remote_state(message.user_state, join)
        return None

    def _incompatible(self, rows: Sequence[NodeRow]) -> Steps[Refusal | None]:
        """Returns why the versions do not fit ours, or None. Rows with equal versions are compared once."""
        different: dict[tuple[bytes, NodeState], NodeRow] = {}
        for batch in batched(rows, _COMPARE_BATCH):
            different.update(((row.versions, row.state), row) for row in batch)
            if len(different) > _VERSIONS_MAX:
                return Refusal(f"the nodes have more than {_VERSIONS_MAX} different versions")
            if len(batch) == _COMPARE_BATCH:
                yield
        return self._membership.incompatible(list(different.values()))

    def _refusal(self, rows: Sequence[NodeRow]) -> Steps[Refusal | None]:
        """Returns why the delegate does not let these nodes join, or None."""
        for batch in batched(rows, _VALIDATE_BATCH):
            nodes = [GossipNode.of(row) for row in batch]
            if (refusal := self._delegate.notify_merge(nodes)) is not None:
                return refusal
            if len(batch) == _VALIDATE_BATCH:
                yield
        return None
