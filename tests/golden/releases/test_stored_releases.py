"""What earlier code has stored opens whole. No result depends on the date, so certificates may expire."""

import json
import re
from contextlib import closing
from pathlib import Path

import pytest

from proconsul import VERSION
from proconsul.cluster import membership_file, tls_files
from proconsul.cluster.copies import files as copies
from proconsul.cluster.identity import Identity
from proconsul.cluster.unfinished_migration import check_directory
from proconsul.config.load import load_config
from proconsul.diagnostics.sites.history import timeline
from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.domain.enrolment.invitations import InvitationLine, hash_secret
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim
from proconsul.enrolment.invitations import INVITATIONS
from proconsul.enrolment.token_recovery import token_file
from proconsul.gitops import directory as gitops
from proconsul.host.setup.saved_state import SavedState
from proconsul.host.stamp import Stamp
from proconsul.raft import loading
from proconsul.raft.snapshot_archive import stream_state
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.server.standing import disk
from proconsul.state.fsm import Fsm
from proconsul.wire.raft import LogType
from tests.support.http_in_memory import HttpInMemory
from tests.support.http_requests import send_request
from tests.support.stored_releases import (
    FIXTURES,
    NAMES,
    NEEDS_STEP,
    RELEASES,
    lost,
    management_token,
    old_responses,
    unpack,
)

WITH_RECORD = ["first-membership", *RELEASES]
WITH_ALL_FORMATS = [name for name in RELEASES if name != "0.2.0"]


def replay(data: Path, fsm: Fsm) -> Fsm:
    """Applies the snapshot and the log of a data directory."""
    snapshots = FileSnapshotStore(data / "raft")
    with closing(LmdbStore(data / "raft")) as store:
        snapshot, _, log = loading.load(store, snapshots)
        assert snapshot is not None
        with snapshots.open(snapshot) as reader:
            fsm.restore([reader.read()])
        later = [log.get(index) for index in range(snapshot.meta.index + 1, store.last_index() + 1)]
    assert any(b"only in the log" in entry.data for entry in later)
    for entry in later:
        if entry.type is LogType.COMMAND:
            fsm.apply(entry.index, entry.data, entry.extensions, entry.term)
    return fsm


def test_each_format_and_each_release_has_a_fixture() -> None:
    changelog = (FIXTURES.parents[2] / "CHANGELOG.md").read_text()
    released = set(re.findall(r"^## (\d\S+)$", changelog, re.MULTILINE)) - {"0.1.0", VERSION}
    assert set(NAMES) >= {"log-2", "log-3", NEEDS_STEP, "first-membership", "0.4.0", *released}


@pytest.mark.parametrize("source", ["data", "backup.snap"])
@pytest.mark.parametrize("name", NAMES)
async def test_the_state_gives_the_responses_that_the_old_server_gave(
    tmp_path: Path, name: str, source: str
) -> None:
    path = unpack(name, tmp_path) / source
    server = HttpInMemory(acls=True, has_all_reads=True)
    if path.is_dir():
        replay(path, server.context.fsm)
    else:
        with path.open("rb") as archive:
            server.context.fsm.restore(stream_state(archive)[1])
    token = management_token(tmp_path)
    for target, old in old_responses(tmp_path, source).items():
        response = await send_request(server.api, "GET", target, x_consul_token=token)
        assert old, target
        assert response.status == 200, (target, response.body)
        assert not list(lost(old, json.loads(response.body), target))


@pytest.mark.parametrize("name", WITH_RECORD)
def test_the_membership_record_opens_and_keeps_its_rows_when_it_gets_a_version(
    tmp_path: Path, name: str
) -> None:
    data = unpack(name, tmp_path) / "data"
    check_directory(data, "dc1")
    record = membership_file.read(data)
    stored = replay(data, Fsm()).store.metadata.with_prefix(KEY_PREFIXES)
    assert record == Membership.decode(stored)
    if name in RELEASES:
        assert record.encode() == stored, "digests cover these bytes"
    (machine,) = record.machines.values()
    assert (machine.node, machine.roles) == ("s1", ("server",))
    assert machine.signature
    assert tls_files.read_listing(data) == machine
    if name in WITH_ALL_FORMATS:
        assert b"cache" in (data / membership_file.JOURNAL).read_bytes()
        assert len(record.grants) == 1
    membership_file.write(data, record)
    assert membership_file.read(data).encode() == record.encode()
    assert not list(data.glob("*unreadable*"))
    with (tmp_path / "backup.snap").open("rb") as archive:
        assert SavedState(archive).record.machines == record.machines


def test_the_managed_ca_without_a_record_needs_a_step_through_0_2_0(tmp_path: Path) -> None:
    data = unpack(NEEDS_STEP, tmp_path) / "data"
    refusal = r"Nothing was changed. Use these data with 0\.2\.0"
    with pytest.raises(DomainError, match=refusal):
        check_directory(data, "dc1")
    with (
        (tmp_path / "backup.snap").open("rb") as archive,
        pytest.raises(DomainError, match=refusal),
    ):
        SavedState(archive)


@pytest.mark.parametrize("name", RELEASES)
def test_the_files_of_setup_open(tmp_path: Path, name: str) -> None:
    data = unpack(name, tmp_path) / "data"
    stamp = Stamp.read(tmp_path / "config")
    assert stamp is not None
    assert stamp.options == "-datacenter dc1 -node s1 -role server -address 127.0.0.1"
    config = load_config([f"-config-dir={tmp_path / 'config'}"], to_run_here=False).config
    assert (config.node_name, config.server, config.agent_ca.enabled) == ("s1", True, True)
    assert token_file.read(data).secrets["agent"] == config.acl.tokens.agent
    standing = disk.read(data / "raft")
    assert standing is not None
    assert standing.lineage.cluster
    claim = IdentityClaim("s1", "", AgentAddress("127.0.0.1", 8301), "")
    assert copies.load(data, claim).secret in (data / copies.LAST_RUN_FILE).read_text()


@pytest.mark.parametrize("name", WITH_RECORD)
async def test_the_history_opens(tmp_path: Path, name: str) -> None:
    data = unpack(name, tmp_path) / "data"
    before = {path.read_bytes() for path in data.glob("history/*.json")}
    timeline.convert(data, Identity("s1", "id", "dc1", "dc1"))
    store = HistoryStore(data)
    await store.load()
    assert before <= {path.read_bytes() for path in data.glob("history/*.json*")}
    assert not list(data.rglob("*unreadable*"))
    episodes = store.read("dc1").episodes
    subjects = {(row.cause, row.node or row.name) for row in episodes}
    assert ("leader", "s1") in subjects
    if name in WITH_ALL_FORMATS:
        assert ("token-unused", "partner") in subjects
    if name == "0.3.0":
        (outage,) = (row for row in episodes if row.cause == "unhealthy")
        assert (outage.node, outage.is_open) == ("gw1", False)
        assert 10 <= outage.until_s - outage.began_s <= 14
    elif name in WITH_ALL_FORMATS:
        assert store.read("dc1").observed
        changes = (row for pool in store.changes.pools.values() for row in pool.changes)
        assert ("service-resolver", "web") in {(row.kind, row.name) for row in changes}


@pytest.mark.parametrize("name", WITH_ALL_FORMATS)
def test_the_exported_directory_opens(tmp_path: Path, name: str) -> None:
    directory = gitops.load(unpack(name, tmp_path) / "policy", "")
    entries = {
        ("service-defaults", "web"),
        ("service-resolver", "web"),
        ("service-intentions", "db"),
    }
    exported = directory.older_export or [(r.kind, r.name) for r in directory.manifest.exported]
    assert directory.versions.keys() >= entries
    assert set(exported) == directory.versions.keys()
    assert directory.manifest.complete


@pytest.mark.parametrize("name", WITH_ALL_FORMATS)
def test_the_invitation_is_read_and_the_state_knows_it(tmp_path: Path, name: str) -> None:
    line = InvitationLine.parse((unpack(name, tmp_path) / "invitation").read_text())
    assert (line.datacenter, line.roles) == ("dc1", ("client",))
    invitations = replay(tmp_path / "data", Fsm()).store.metadata.all(INVITATIONS).value
    assert [row.secret_hash for row in invitations] == [hash_secret(line.secret)]


async def test_a_change_that_is_only_in_the_journal_of_the_history_opens(tmp_path: Path) -> None:
    data = unpack("0.5.0", tmp_path) / "data"
    assert b"journalled" not in (data / "history/changes/configuration.json").read_bytes()
    store = HistoryStore(data)
    await store.load()
    assert "journalled" in {row.name for row in store.changes.pools["configuration"].changes}
