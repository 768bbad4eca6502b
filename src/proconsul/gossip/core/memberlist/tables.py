"""Encodes this node's table for a push/pull, and merges the table of a peer, both in steps.

`streams` carries the tables, and decides when the next step runs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from proconsul.gossip.core.memberlist.membership import Membership
from proconsul.gossip.core.memberlist.types import Delegate, Node
from proconsul.util.steps import Steps
from proconsul.wire.memberlist import NodeRow, NodeState, encode_row
from proconsul.wire.memberlist_stream import PushPull, join_push_pull

_ENCODED_AT_ONCE, _COMPARED_AT_ONCE, _JUDGED_AT_ONCE = 250, 2000, 50
"""How many rows are handled in one step, which should take less than half of the pause between steps."""
_MERGED_AT_ONCE, _NEWS_FACTOR = 500, 25
"""How many known rows one step merges. A new or changed row takes 0.1 ms, as long as 25 known rows."""
_MERGED_PER_CALL = 10
"""After this many rows, the merge checks whether its step is over."""
_VERSIONS_MAX = 1000
"""How many different versions the nodes of a table may have. Real clusters have two or three."""


class Tables:
    """Encodes our table and merges a peer's. These are the two halves of a push/pull."""

    def __init__(self, delegate: Delegate, membership: Membership) -> None:
        self._delegate, self._membership = delegate, membership
        self.now = 0.0
        """The time of the present step."""

    def encoded(self, join: bool) -> Steps[bytes]:
        """Returns our push/pull, without compression or encryption."""
        rows, encoded = self._membership.rows(), list[bytes]()
        while batch := [encode_row(row) for row in islice(rows, _ENCODED_AT_ONCE)]:
            encoded += batch
            if len(batch) == _ENCODED_AT_ONCE:
                yield
        return join_push_pull(join, encoded, self._delegate.local_state(join))

    def merged(self, message: PushPull, join: bool, *, asked: bool) -> Steps[str | None]:
        """Merges a peer's table. `asked` is True if we requested it. Returns why it is refused, or None."""
        error = yield from self._incompatible(message.rows)
        if error is None and join:
            error = yield from self._refusal(message.rows)
        if error is not None:
            return error
        cost, asked = 0, asked and not self._membership.is_crowded
        for portion in _portions(message.rows, _MERGED_PER_CALL):
            cost += len(portion) + _NEWS_FACTOR * self._membership.merge(
                portion, self.now, asked=asked
            )
            if cost >= _MERGED_AT_ONCE:
                cost = 0
                yield
        if message.user_state is not None:
            yield from self._delegate.merge_remote_state(message.user_state, join)
        return None

    def _incompatible(self, rows: Sequence[NodeRow]) -> Steps[str | None]:
        """Returns why the versions do not fit ours, or None. Rows with equal versions are compared once."""
        different: dict[tuple[bytes, NodeState], NodeRow] = {}
        for portion in _portions(rows, _COMPARED_AT_ONCE):
            different.update(((row.versions, row.state), row) for row in portion)
            if len(different) > _VERSIONS_MAX:
                return f"the nodes have more than {_VERSIONS_MAX} different versions"
            if len(portion) == _COMPARED_AT_ONCE:
                yield
        return self._membership.incompatible(list(different.values()))

    def _refusal(self, rows: Sequence[NodeRow]) -> Steps[str | None]:
        """Returns why the delegate does not let these nodes join, or None."""
        for portion in _portions(rows, _JUDGED_AT_ONCE):
            nodes = [
                Node(r.name, r.addr, r.port, r.meta, r.versions, r.state, r.incarnation)
                for r in portion
            ]
            if (error := self._delegate.notify_merge(nodes)) is not None:
                return error
            if len(portion) == _JUDGED_AT_ONCE:
                yield
        return None


def _portions(rows: Sequence[NodeRow], size: int) -> Iterator[Sequence[NodeRow]]:
    return (rows[at : at + size] for at in range(0, len(rows), size))
