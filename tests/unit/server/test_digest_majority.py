"""Which digests may take a server out of service."""

import pytest

from proconsul.rpc.methods.operator import StateDigest
from proconsul.server.integrity.comparison import majority


def report(server: int, state: str) -> StateDigest:
    """A capital is the state of a server that cannot vote now, and `-` stands for no digests."""
    tables = None if state == "-" else {"kvs": state.lower()}
    return StateDigest(str(server), "", tables, can_vote=not state.isupper())


@pytest.mark.parametrize(
    ("voters", "states", "winner"),
    [
        (3, "baa", "a"), (5, "aabca", "a"), (2, "aab", "a"), (1, "aa", "a"), (1, "abb", ""),
        (2, "ab", ""), (3, "ab", ""), (3, "abc", ""), (3, "b--", ""), (4, "aabb", ""), (5, "aab", ""),
        (3, "aAb", ""), (1, "ab", ""), (3, "ab-aa", ""),
    ],
)  # fmt: skip
def test_only_a_working_quorum_of_voters_decides(voters: int, states: str, winner: str) -> None:
    reports = [report(*pair) for pair in enumerate(states)]
    assert majority(reports, set(map(str, range(voters)))) == ({"kvs": winner} if winner else None)


def test_a_server_counts_once() -> None:
    assert majority([report(0, "a"), report(0, "a")], {"0", "1", "2"}) is None
