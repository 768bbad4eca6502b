"""Each record, message type and capability of the last release is in a fixture.

`stored.txt` has the list that the release itself has printed, so a later addition needs no entry here.
"""

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.domain.log.messages import MessageType
from scripts.documented_names import LIST
from tests.support.release_sites.names import Stored, everything, name_of
from tests.support.stored_contents import Contents
from tests.support.stored_releases import FIXTURES, NAMES, SITES, unpack

VERSION, *RELEASED = (FIXTURES / "stored.txt").read_text().splitlines()

VALUES = {
    Capability.RECORDS: b"proconsul/invitation:",
    Capability.ENVOY_EXTENSIONS: b"builtin/lua",
    Capability.SIGN_INS: b"OIDCClientSecret",
    Capability.PERSON_NAMES: b"proconsul/certified-person:o'hara",
}
"""No type names these capabilities, because they concern values. Each has a value that shows its use."""

NEVER_STORED: dict[Stored, str] = {
    MessageType.AREA: "Only Consul Enterprise writes it, and we refuse its state",
    MessageType.RECORD: "Only builds between releases have proposed it, and no snapshot has it",
    Capability.LEGACY_RULES: "It selects how commands are applied",
    Capability.IMPLICIT_READ_ONLY_POLICY: "It concerns a policy that is not stored",
    Capability.CHECK_AND_SET: "It is a condition that the leader checks, and removes from the command",
    Capability.RESTARTS: "It concerns a tag in gossip",
    Capability.DEFAULT_PORTS: "It concerns how a stored service is read",
    Capability.MOVED_LOCKS: "It announces what a promotion does. Its record is `moved-locks`",
    **dict.fromkeys(
        Capability.CONNECTION_RECORD | Capability.ALERT_LEDGER, "Its files are in the history"
    ),
    **dict.fromkeys(
        Capability.VIEWS
        | Capability.REPORTS
        | Capability.ROLE_EXCHANGE
        | Capability.BATCHED_RPC
        | Capability.DIGESTS
        | Capability.WHOLE_INTENTIONS
        | Capability.SITE_FINDINGS,
        "It announces RPC methods, and has no stored field, kind or command of its own",
    ),
}
"""No release has these in a log or a snapshot."""


@pytest.fixture(scope="module")
def in_fixtures(tmp_path_factory: pytest.TempPathFactory) -> set[Stored]:
    contents = Contents()
    for name in (*NAMES, *SITES):
        directory = unpack(name, tmp_path_factory.mktemp("fixture"))
        for raft in directory.rglob("data/raft"):
            contents.add_server(raft.parents[1])
    by_value = (
        capability
        for capability, value in VALUES.items()
        if any(value in message for message in contents.messages)
    )
    return contents.stored().union(by_value)


def test_all_that_the_last_release_stores_is_in_a_fixture(in_fixtures: set[Stored]) -> None:
    released = [stored for stored in everything() if name_of(stored) in RELEASED]
    missing = [name_of(row) for row in released if not (row in in_fixtures or row in NEVER_STORED)]
    assert not missing, (
        f"No fixture has {', '.join(missing)}. Let tests/support/release_sites write it, and run "
        f"scripts.release_fixture with the commit of {VERSION} again"
    )
    assert not [name_of(row) for row in NEVER_STORED if row in in_fixtures], "a reason is wrong"


def test_today_knows_all_that_the_last_release_stores() -> None:
    assert set(RELEASED) <= set(map(name_of, everything()))


def test_the_list_and_the_disks_are_those_of_the_last_release() -> None:
    assert LIST.read_text().startswith(f"{VERSION}\n")
    assert f"sites/{VERSION}" in SITES
