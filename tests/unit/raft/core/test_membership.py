"""Membership changes follow hashicorp/raft's `nextConfiguration`."""

import pytest

from proconsul.raft.core.membership import ConfigurationChange, changed, quorum
from proconsul.raft.core.types import ConfigurationError
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage

VOTER = Suffrage.VOTER
NONVOTER = Suffrage.NONVOTER
TWO = Configuration((RaftPeer(VOTER, "a", "1"), RaftPeer(NONVOTER, "b", "2")))


@pytest.mark.parametrize(
    ("change", "server_id", "address", "expected"),
    [
        (
            ConfigurationChange.ADD_VOTER,
            "c",
            "3",
            [(VOTER, "a", "1"), (NONVOTER, "b", "2"), (VOTER, "c", "3")],
        ),
        (ConfigurationChange.ADD_VOTER, "b", "9", [(VOTER, "a", "1"), (VOTER, "b", "9")]),
        (ConfigurationChange.ADD_NONVOTER, "a", "9", [(VOTER, "a", "9"), (NONVOTER, "b", "2")]),
        (ConfigurationChange.DEMOTE_VOTER, "x", "", [(VOTER, "a", "1"), (NONVOTER, "b", "2")]),
        (ConfigurationChange.REMOVE_SERVER, "b", "", [(VOTER, "a", "1")]),
    ],
)
def test_changes(
    change: ConfigurationChange,
    server_id: str,
    address: str,
    expected: list[tuple[Suffrage, str, str]],
) -> None:
    result = changed(TWO, change, server_id, address)
    assert [(s.suffrage, s.id, s.address) for s in result.servers] == expected


@pytest.mark.parametrize(
    ("change", "server_id", "address"),
    [
        (ConfigurationChange.REMOVE_SERVER, "a", ""),
        (ConfigurationChange.DEMOTE_VOTER, "a", ""),
        (ConfigurationChange.ADD_VOTER, "c", "1"),
        (ConfigurationChange.ADD_VOTER, "", "4"),
        (ConfigurationChange.ADD_VOTER, "c", ""),
    ],
)
def test_unsound_changes_are_refused(
    change: ConfigurationChange, server_id: str, address: str
) -> None:
    with pytest.raises(ConfigurationError):
        changed(TWO, change, server_id, address)


def test_nonvoters_do_not_count_towards_the_quorum() -> None:
    assert quorum(TWO) == 1
