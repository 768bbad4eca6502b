"""Holds back the coordinates that agents report, until one of them has changed noticeably.

Vivaldi never comes to rest: each probe moves a node by a part of the network's jitter. Consul commits each
report, so its idle servers write to their disks every few seconds.

The leader holds each running agent's latest coordinate, and commits all of them together. Coordinates from
the API are never held.

A fixed threshold above a busy machine's jitter would hide the differences between racks. Agents cannot
decide, because they do not know what a restore or a new leader has lost.

See docs/design/consensus.md.
"""

import math

from proconsul.domain.catalog.coordinate import Coordinate, NodeCoordinate
from proconsul.runtime.backoff import Backoff
from proconsul.state.coordinates import CoordinateQueries
from proconsul.util.gocase import go_lower

TOLERANCE_S2_MIN = 0.001 * 30
TOLERANCE_S2_MAX = 0.001 * 3600
"""An error of a millisecond may last from half a minute to an hour."""


def shift_s(old: Coordinate | None, new: Coordinate | None) -> float:
    """Returns by how much a move can change the estimated round trip to any other node."""
    if old is None or new is None or len(old.vec or ()) != len(new.vec or ()):
        return math.inf
    moved_s = math.dist(old.vec or (), new.vec or ())
    return moved_s + abs(new.height - old.height) + abs(new.adjustment - old.adjustment)


class HeldCoordinates:
    """The latest report of each node, if it differs from the stored coordinate.

    The reports are due when the largest shift, multiplied by the time since the last commit, reaches a
    tolerance. All of them are then committed together, so the rate does not grow with the nodes. A new node
    has yet to find its place, so the tolerance begins anew at its minimum. It doubles with each commit.

    | Largest shift | Time between commits, at the full tolerance |
    |---|---|
    | A node's first coordinate | None |
    | 100 ms | 36 s, which is about the interval of reports |
    | 10 ms | 6 minutes |
    | 1 ms | An hour |
    | None, as on a single machine | No commit |
    """

    def __init__(self, stored: CoordinateQueries) -> None:
        self._stored = stored
        self._rows: dict[str, NodeCoordinate] = {}
        self._shifts_s: dict[str, float] = {}
        self._committed_at = -math.inf
        self._tolerance = Backoff(TOLERANCE_S2_MIN, TOLERANCE_S2_MAX, jitter=0)

    def hold(self, row: NodeCoordinate) -> None:
        """Replaces the node's earlier report."""
        self.forget(row.node)
        if shift := shift_s(self._stored.set_of(row.node).get(row.segment), row.coord):
            self._rows[go_lower(row.node)] = row
            self._shifts_s[go_lower(row.node)] = shift

    def forget(self, node: str) -> None:
        """Drops the node's report, if there is one."""
        self._rows.pop(go_lower(node), None)
        self._shifts_s.pop(go_lower(node), None)

    def take_due(self, now: float) -> list[NodeCoordinate]:
        """Returns all reports for a commit, or none."""
        largest_s = max(self._shifts_s.values(), default=0.0)
        if not largest_s or largest_s * (now - self._committed_at) < self._tolerance.delay_s():
            return []
        self._tolerance.failures = 0 if largest_s == math.inf else self._tolerance.failures + 1
        rows = list(self._rows.values())
        self.clear()
        self._committed_at = now
        return rows

    def clear(self) -> None:
        """Drops all reports. Agents repeat them."""
        self._rows.clear()
        self._shifts_s.clear()
