"""The age of a follower's state follows applied commit indexes, and not heartbeats."""

from proconsul.raft.freshness import ReplicaFreshness

CURRENT = ReplicaFreshness(0.0).after_append(commit=5, applied=5, now=1.0)


def test_heartbeats_alone_do_not_keep_the_state_current() -> None:
    known = CURRENT.after_heartbeat(2.0).after_heartbeat(60.0)
    assert (known.as_of(5), known.behind_s(5)) == (1.0, 58.0)


def test_a_commit_counts_only_once_it_is_applied() -> None:
    known = CURRENT.after_append(6, 5, 2.0).after_append(9, 5, 12.0)
    assert (known.as_of(5), known.behind_s(5)) == (1.0, 10.0)
    assert (known.as_of(6), known.behind_s(6)) == (2.0, 0.0)


def test_the_time_without_a_leader_is_no_stall() -> None:
    assert CURRENT.after_heartbeat(60.0).behind_s(5) == 0
