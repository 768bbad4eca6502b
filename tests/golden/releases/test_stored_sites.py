"""The disks of a release's whole federation open, and have the values that its servers had in memory.

`tests/support/release_sites` is the scenario that has written them. A nightly variant runs it on
today's code, so that it still works at the next release.
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from proconsul.agent.devices import files as device_files
from proconsul.cluster import membership_file, tls_files
from proconsul.cluster.copies import files as copies
from proconsul.config.last_good import record as last_good
from proconsul.diagnostics.alerts.knowledge import ReceiverKnowledge, read_page, receiver_id
from proconsul.diagnostics.alerts.ledger import LedgerCopy
from proconsul.diagnostics.sites.history.connections.store import ConnectionStore
from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.domain.diagnosis.alert_ledger import AlertLedger
from proconsul.domain.diagnosis.changes import ChangePool
from proconsul.domain.diagnosis.connections import ConnectionPage, EntranceLog
from proconsul.domain.diagnosis.history import SiteHistory
from proconsul.domain.federation.deletions import JOURNAL, PROMOTION_INDEXES
from proconsul.domain.federation.history import NameList
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.federation.promotion import CONFLICTS
from proconsul.domain.mesh.config_entries.directories import DIRECTORIES
from proconsul.enrolment.declarations import missing_file
from proconsul.enrolment.token_recovery import token_file
from proconsul.federation.status.history import recorder
from proconsul.mesh.entrance import spool
from proconsul.runtime.file_format import KEY, FileFormat
from proconsul.server.capabilities import remembered
from proconsul.server.standing import disk
from proconsul.state.fsm import Fsm
from proconsul.state.restore import split_records
from tests.support import peers
from tests.support.http_in_memory import HttpInMemory
from tests.support.http_requests import send_request
from tests.support.kept_records import assert_same_records
from tests.support.release_sites.factory import RECEIVER
from tests.support.release_sites.names import records
from tests.support.stored_contents import Contents, RaftFiles, rows_of
from tests.support.stored_releases import FIXTURES, SITES, lost, unpack

SERVERS = (
    "primary", "member", "branch", "peer", "former-primary", "handed-over", "recovered",
    "single", "second-server", "from-consul", "vault",
)  # fmt: skip
AGENT_FILES: dict[str, Callable[[Path], object]] = {
    "last-good-config.json": last_good.read,
    "last-run.json": lambda data: FileFormat.of(copies.LastRun).read(data / copies.LAST_RUN_FILE),
    "machine-tokens.json": token_file.read,
    "missing-services.json": missing_file.read,
    # `disk.read` would notice that the unpacked log is a copy, and replace the stored inode.
    "raft/standing.json": lambda data: disk._FORMAT.read(data / "raft/standing.json"),
    "tls/first-ca.json": tls_files.read_first_ca,
    "tls/listing.json": tls_files.read_listing,
}
HISTORY_FILES: dict[str, Any] = {
    "changes/*.json": ChangePool,
    "changes/*.journal": ChangePool,
    "events.json": recorder.Saved,
    "mark.json": list[SiteHistory],
    "services.json": dict[str, NameList],
    "sites/*.json": SiteHistory,
}
FACTORY_FILES: dict[str, FileFormat[Any]] = {
    "config/external/machine.json": device_files.MACHINE_FORMAT,
    "data/devices.json": device_files.STATE_FORMAT,
    "data/history/alerts.json": FileFormat.of(AlertLedger),
    "data/history/connections/*.pages/*": FileFormat.of(ConnectionPage),
    "data/history/connections/*.j*": FileFormat.of(EntranceLog),
    "spool/connections.*": spool._FORMAT,
}
TODAY = pytest.param(
    "today", marks=[pytest.mark.nightly, pytest.mark.peer, pytest.mark.timeout(600)]
)
with_factory = pytest.mark.parametrize(
    "disks", [*(name for name in SITES if name != "sites/0.5.0"), TODAY], indirect=True
)


@pytest.fixture(scope="module", params=[*SITES, TODAY])
def disks(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("sites")
    if request.param in SITES:
        return unpack(request.param, directory)
    peers.vault()
    command = [sys.executable, "-m", "tests.support.release_sites", str(directory)]
    subprocess.run(command, cwd=FIXTURES.parents[2], stdout=subprocess.DEVNULL, check=True)
    return directory


def observed(server: Path) -> Any:
    return json.loads((server / "responses.json").read_text())


def replay(server: Path, fsm: Fsm | None = None, *, has_snapshot: bool = True) -> Fsm:
    """Applies the snapshot and the log, up to the index at which the old server has saved `state.bin`."""
    fsm = fsm or Fsm()
    raft = RaftFiles.read(server / "data")
    first = 0
    if raft.state and (has_snapshot or not raft.is_whole):
        fsm.restore([raft.state])
        first = raft.state_index
    last = observed(server)["index"]
    for entry in raft.commands:
        if first < entry.index <= last:
            fsm.apply(entry.index, entry.data, entry.extensions, entry.term)
    return fsm


def unwrapped(state: bytes) -> bytes:
    return b"".join((next(split_records([state]))[0], *rows_of(state)))


def losses(stored: str | bytes, value: object, place: str) -> Iterator[str]:
    """Describes what the decoded value lacks of the stored JSON."""
    old = json.loads(stored)
    if isinstance(old, dict):
        old.pop(KEY, None)
    return lost(old, json.loads(msgspec.json.encode(value)), place)


def assert_all_rows_arrive(server: Path) -> None:
    state = (server / "state.bin").read_bytes()
    restored = Fsm()
    restored.restore([state])
    for fsm in restored, replay(server), replay(server, has_snapshot=False):
        assert_same_records(unwrapped(b"".join(fsm.snapshot())), unwrapped(state))


@pytest.mark.parametrize("name", SERVERS)
def test_log_and_snapshot_give_all_rows_that_the_old_server_had(disks: Path, name: str) -> None:
    assert_all_rows_arrive(disks / name)


@pytest.mark.parametrize("name", ["primary", "single", "from-consul", "vault"])
async def test_the_state_gives_the_responses_that_the_old_server_gave(
    disks: Path, name: str
) -> None:
    old = observed(disks / name)
    server = HttpInMemory(acls=bool(old["token"]), has_all_reads=True)
    replay(disks / name, server.context.fsm)
    assert old["reads"]
    for target, expected in old["reads"].items():
        response = await send_request(server.api, "GET", target, x_consul_token=old["token"])
        assert response.status == 200, (target, response.body)
        assert not list(lost(expected, json.loads(response.body), target))


def test_each_version_of_each_record_keeps_all_its_values(disks: Path) -> None:
    contents = Contents()
    for state in disks.glob("*/state.bin"):
        contents.add_server(state.parent)
    values = [(record, value) for record in records() for value in contents.values_of(record)]
    assert values
    for record, value in values:
        assert not list(losses(value, record.decode(value), record.name))


def test_the_rules_and_disconnections_for_called_sites_arrive(disks: Path) -> None:
    tables = replay(disks / "member").store.tables
    (ssh,) = (entry for entry in tables.intention_entries() if entry.name == "ssh")
    assert {
        (row.name, row.action, row.destination_datacenter or "", row.destination_group or "")
        for row in ssh.sources
    } == {("tech", "allow", "dc2", ""), ("guest", "deny", "", "eu")}
    assert {
        (row.source, row.destination, row.destination_datacenter, row.destination_group)
        for row in tables.config_entries["mesh", "mesh"].site_disconnects
    } == {("former", "ssh", "dc2", ""), ("guest", "ssh", "", "eu")}


@pytest.mark.parametrize("name", ["primary", "member"])
def test_the_checkout_of_a_directory_arrives(disks: Path, name: str) -> None:
    rows = replay(disks / name).store.tables.portable_records.values()
    (stored,) = (row.value for row in rows if row.key.startswith(DIRECTORIES.key()))
    (checkout,) = DIRECTORIES.decode(stored).checkouts
    assert checkout.commit == "95e007c829f437e354a53de625ddfe8b28a94eb7"
    assert checkout.time == 1_700_000_000
    assert [(row.kind, row.name) for row in checkout.entries] == [("service-defaults", "billing")]


def test_the_access_journal_and_the_traces_of_a_forced_promotion_arrive(disks: Path) -> None:
    metadata = replay(disks / "former-primary").store.metadata
    deleted = [row.key for row in metadata.get(JOURNAL, "0").value.changes if row.is_deletion]
    assert ("former", "ssh", "dc2") in [
        (key.source, key.destination, key.destination_datacenter) for key in deleted
    ]
    (promotion,) = metadata.get(PROMOTION_INDEXES).value
    stranded = metadata.all(CONFLICTS).value
    assert "service-defaults/stranded" in [row.name for batch in stranded for row in batch]
    assert promotion.epoch == 1
    assert observed(disks / "primary")["index"] < promotion.index
    assert promotion.index < observed(disks / "former-primary")["index"]


@pytest.mark.parametrize("name", ["primary", "branch", "former-primary", "recovered"])
def test_the_file_of_the_membership_record_has_the_rows_of_the_state(
    disks: Path, name: str
) -> None:
    stored = replay(disks / name).store.metadata.with_prefix(KEY_PREFIXES)
    record = membership_file.read(disks / name / "data")
    assert record == Membership.decode(stored)
    assert record.encode() == stored, "digests cover these bytes"


@pytest.mark.parametrize("name", AGENT_FILES)
def test_a_file_of_the_agent_keeps_all_its_values(disks: Path, name: str) -> None:
    directories = [data for data in disks.glob("*/data") if (data / name).exists()]
    assert directories
    for data in directories:
        assert not list(losses((data / name).read_bytes(), AGENT_FILES[name](data), name))


@pytest.mark.parametrize("pattern", HISTORY_FILES)
def test_a_file_of_the_history_keeps_all_its_values(disks: Path, pattern: str) -> None:
    file_format = FileFormat.of(HISTORY_FILES[pattern])
    paths = disks.glob(f"*/data/history/{pattern}")
    lines = [line for path in paths for line in path.read_bytes().splitlines()]
    assert lines
    for line in lines:
        assert not list(losses(line, file_format.parse(line), pattern))


def test_each_file_with_a_version_has_one_of_these_tests(disks: Path) -> None:
    patterns = [*AGENT_FILES, *HISTORY_FILES, *FACTORY_FILES]
    patterns += membership_file.NAME, membership_file.JOURNAL
    for path in (*disks.glob("*/data/**/*.json"), *disks.glob("*/data/**/*.journal")):
        assert KEY not in path.read_text() or any(map(path.match, patterns)), path


async def test_the_history_has_the_changes_of_its_journals(disks: Path) -> None:
    store = HistoryStore(disks / "primary/data")
    await store.load()
    changes = [row for pool in store.changes.pools.values() for row in pool.changes]
    journals = list(disks.glob("primary/data/history/changes/*.journal"))
    assert journals
    for line in (line for path in journals for line in path.read_bytes().splitlines()):
        for row in FileFormat.of(ChangePool).parse(line).changes:
            assert row in changes
    assert not list(disks.rglob("*unreadable*"))


async def test_a_server_remembers_the_capabilities_of_the_other_one(disks: Path) -> None:
    raft = disks / "second-server/data/raft"
    other_id = (disks / "single/data/node-id").read_text().strip()
    known = remembered.PeerCapabilities("own")
    await known.load(raft)
    capabilities = known.get(other_id)
    assert capabilities
    assert json.loads((raft / remembered.FILE).read_text()) == {other_id: capabilities.to_tag()}


def test_a_successor_still_misses_its_service_and_a_copy_stays_fenced(disks: Path) -> None:
    assert [row.name for row in missing_file.read(disks / "successor/data")] == ["web"]
    assert copies.read_fence(disks / "fenced/data") is not None


@with_factory
@pytest.mark.parametrize("name", ["centre", "factory"])
def test_the_servers_of_a_factory_and_its_centre_get_all_rows(disks: Path, name: str) -> None:
    assert_all_rows_arrive(disks / name)


@with_factory
@pytest.mark.parametrize("pattern", FACTORY_FILES)
def test_a_file_of_devices_alerts_or_connections_keeps_all_its_values(
    disks: Path, pattern: str
) -> None:
    lines = [line for path in disks.glob(f"*/{pattern}") for line in path.read_bytes().splitlines()]
    assert lines
    for line in lines:
        assert not list(losses(line, FACTORY_FILES[pattern].parse(line), pattern))


@with_factory
def test_a_machine_serves_the_devices_that_it_has_served(disks: Path) -> None:
    stored = device_files.STATE_FORMAT.read(disks / "factory/data" / device_files.STATE_FILE)
    served = {row.name: f"{at.address}:{row.port_list}" for row, at in stored.served_devices()}
    assert served == {"plc": "192.168.1.20:502-503,161/udp", "hmi": "192.168.1.21:80"}


@with_factory
async def test_a_leader_knows_what_the_receiver_of_alerts_has_heard(disks: Path) -> None:
    ledger = await LedgerCopy(disks / "centre/data", dict).merge(AlertLedger())
    receivers: dict[str, ReceiverKnowledge] = {}
    for page in ledger.pages:
        read_page(page, receivers)
    known = receivers[receiver_id(RECEIVER)]
    assert "in dc2, hmi is down" in known.announced.values()
    assert [row.person for row in known.expiries] == ["carl"]


@with_factory
async def test_the_servers_and_the_entrance_have_the_recorded_connections(disks: Path) -> None:
    store = ConnectionStore(disks / "centre/data")
    await store.load()
    (key,) = store.pages
    hosts = [row.host for row in (await store.read(key)).rows]
    assert (key.entrance, key.person) == ("e1", "carl")
    assert hosts == ["plc.dc2", "hmi.dc2", "plc.factory1"]

    async with aclosing(spool.ConnectionSpool(disks / "entrance/spool")) as waiting:
        await waiting.open()
        (page,) = waiting.next_delivery().pages
    undelivered = page.rows[-1]
    assert (undelivered.number, undelivered.host, undelivered.received_bytes) == (3, "plc.dc2", 34)
