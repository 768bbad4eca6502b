"""Measures how old a follower's state is. There is no I/O here.

A heartbeat proves only that there is a leader. The state is as new as the leader's last message with a commit
index that has been applied here. hashicorp/raft has no counterpart.
"""

from math import inf
from typing import NamedTuple


class ReplicaFreshness(NamedTuple):
    """It is replaced and never changed, so that other threads may read it. Times are of the loop's clock."""

    current_at: float
    """When the state was last known to be as new as the leader's, apart from `awaited`."""
    awaited: float = inf
    """The commit index that the leader sent at `awaited_at`; infinite before the first one."""
    awaited_at: float = 0.0
    doubted_at: float = inf
    """The first heartbeat after `awaited_at`."""
    heard_at: float = -inf
    """The leader's last message of any kind."""

    def after_heartbeat(self, now: float) -> ReplicaFreshness:
        """Notes a message of the leader without a commit index."""
        return self._replace(doubted_at=min(self.doubted_at, now), heard_at=now)

    def after_append(self, commit: int, applied: int, now: float) -> ReplicaFreshness:
        """Notes the leader's commit index, whether or not its entries could be stored."""
        if applied < self.awaited <= commit:
            return self._replace(heard_at=now)
        return ReplicaFreshness(
            current_at=self.as_of(applied),
            awaited=commit,
            awaited_at=now,
            doubted_at=inf,
            heard_at=now,
        )

    def as_of(self, applied: int) -> float:
        """Returns the last time at which the leader had committed nothing that the state lacks."""
        return self.awaited_at if applied >= self.awaited else self.current_at

    def behind_s(self, applied: int) -> float:
        """Returns for how long a leader has been heard without the state following it.

        Unlike the state's age, this does not grow while there is no leader.
        """
        since = self.awaited_at if applied < self.awaited < inf else self.doubted_at
        return max(0.0, self.heard_at - since)
