"""When `peers.json` is refused, and which generation it begins (docs/design/consensus.md)."""

from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import StandingReport
from proconsul.raft.snapshots import MemorySnapshotStore
from proconsul.raft.store import MemoryStore
from proconsul.server.operator import peers_file
from proconsul.server.standing import disk
from proconsul.server.standing.disk import JOIN_ONLY_FILE, DiskRecord
from proconsul.util.errors import ConfigError
from tests.unit.server.operator.test_peers_file import filled, order
from tests.unit.server.standing.test_standing_rules import OURS, emptied, report


def servers(names: str) -> list[dict[str, str]]:
    return [{"id": name, "address": f"{name}:8300"} for name in names]


def stores(directory: Path) -> tuple[Any, MemorySnapshotStore]:
    """Returns a log and snapshots in memory. The directory gets an empty file, which identifies the log."""
    (directory / "data.mdb").touch()
    return MemoryStore(), MemorySnapshotStore()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "raft"
    path.mkdir()
    return path


@pytest.mark.parametrize(
    ("state", "listed", "other", "is_refused"),
    [
        ("intact", "ab", report("b"), True),
        ("intact", "a", report("b"), False),
        ("intact", "ab", report("b", lineage=Lineage("theirs")), False),
        ("set aside", "ab", report("b"), False),
        ("copied", "ab", report("b"), False),
        ("without a record", "ab", report("b", "b"), True),
        ("without peers.info", "ab", report("b"), False),
        ("empty", "ab", report("b"), True),
        ("empty", "ab", emptied("b"), False),
        ("empty", "ab", report("c"), False),
    ],
)
async def test_the_file_is_refused_only_if_a_listed_server_can_go_on_without_it(
    directory: Path, state: str, listed: str, other: StandingReport, is_refused: bool
) -> None:
    async def query_all(_addresses: object) -> list[StandingReport]:
        return [other]

    poll: Any = SimpleNamespace(query_all=query_all)
    store, snapshots = stores(directory)
    order(directory, servers(listed))
    if state != "empty":
        filled(store)
    if state not in ("empty", "without a record"):
        inode = "of the original" if state == "copied" else disk.log_inode(directory)
        reason = "it is outdated" if state == "set aside" else ""
        disk.write(directory, DiskRecord(OURS, inode, set_aside=reason))
    if state == "without peers.info":
        (directory / "peers.info").unlink()
    await peers_file.refuse_if_needless(directory, store, snapshots, "a", poll)
    assert (directory / "peers.json").exists() != is_refused
    assert (directory / JOIN_ONLY_FILE).exists() == (is_refused and state == "empty")
    await peers_file.refuse_if_needless(directory, store, snapshots, "a", poll)
    assert (directory / "peers.json.refused").exists() == is_refused


def recovered(
    parent: Path, name: str, listed: str, record: DiskRecord, known: Lineage | None = None
) -> DiskRecord:
    """Returns the record of a new directory after a recovery. Its log ends in term 2."""
    directory = parent / name / "raft"
    directory.mkdir(parents=True)
    store, snapshots = stores(directory)
    filled(store)
    disk.write(directory, record)
    order(directory, servers(listed))
    peers_file.obey(directory, store, snapshots, known)
    return disk.read(directory)


@pytest.mark.parametrize(("listed", "is_shared"), [("a", False), ("ab", True)])
def test_copies_of_a_disk_share_a_history_only_if_they_recover_together(
    tmp_path: Path, listed: str, is_shared: bool
) -> None:
    first, second = (recovered(tmp_path, name, listed, DiskRecord(OURS)) for name in "12")
    assert (first.lineage.history == second.lineage.history) == is_shared


@pytest.mark.parametrize(
    ("first_term", "before", "is_repeated"), [(1, OURS, False), (2, OURS, True), (2, None, False)]
)
def test_a_recovery_that_has_had_no_leader_is_repeated_from_the_same_generation(
    tmp_path: Path, first_term: int, before: Lineage | None, is_repeated: bool
) -> None:
    last = replace(OURS, generation=5, history="last", first_term=first_term)
    record = recovered(tmp_path, "1", "ab", DiskRecord(last, recovered_from=before))
    assert record.recovered_from == (OURS if is_repeated else last)
    assert record.lineage.supersedes(last)


@pytest.mark.parametrize(("own", "cluster"), [(OURS, "ours"), (Lineage(), "recorded")])
def test_the_new_generation_follows_the_one_in_the_membership_record(
    tmp_path: Path, own: Lineage, cluster: str
) -> None:
    known = Lineage("recorded", generation=1 << 50, history="h", first_term=300_000)
    lineage = recovered(tmp_path, "1", "a", DiskRecord(own), known).lineage
    assert lineage.cluster == cluster
    assert lineage.generation > known.generation
    assert lineage.first_term > known.first_term


def test_an_address_that_is_no_string_is_refused(directory: Path) -> None:
    store, snapshots = stores(directory)
    order(directory, [{"id": "a", "address": 8300}])
    with pytest.raises(ConfigError, match="have to be text"):
        peers_file.obey(directory, store, snapshots)
