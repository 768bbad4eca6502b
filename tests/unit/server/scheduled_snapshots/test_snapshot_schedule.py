"""The settings of scheduled snapshots, when one is due, and the advice about them."""

import asyncio
from pathlib import Path
from unittest import mock

import pytest

from proconsul.cli.main import main
from proconsul.config.debug_config import debug_config
from proconsul.config.errors import SettingError
from proconsul.config.load import Loaded, load_config
from proconsul.diagnostics.overview.findings import State
from proconsul.diagnostics.overview.server_findings import advise
from proconsul.diagnostics.overview.server_rows import Overview, ServerRow
from proconsul.domain.operator.scheduled_snapshots import (
    SavedSnapshot,
    SnapshotProtection,
    SnapshotsReport,
)
from proconsul.server.scheduled_snapshots import schedule
from proconsul.server.scheduled_snapshots.job import JobResult
from proconsul.server.scheduled_snapshots.schedule import ScheduleState
from proconsul.settings.snapshots import SnapshotSchedule
from tests.support.age_keys import PRIVATE_KEY, PUBLIC_KEY
from tests.support.single_server import leading_server
from tests.support.waiting import until


def load(block: str, role: str = "-server") -> Loaded:
    return load_config(
        [role, "-bind=127.0.0.1", "-data-dir=/d", f"-hcl=snapshot_agent {{{block}}}"]
    )


def test_an_empty_block_keeps_30_hourly_snapshots_in_the_data_directory() -> None:
    assert load("").config.snapshot_agent == SnapshotSchedule(True, 3600, 30, path="/d/snapshots")


def test_settings_without_an_effect_are_named() -> None:
    assert "no effect on a client" in str(load("", "-server=false").warnings)
    assert "snapshot_agent.http_addr" in str(load('http_addr = "a"').warnings)


def test_credentials_are_not_shown() -> None:
    keys = 'access_key_id="SECRET" secret_access_key="SECRET" session_token="SECRET"'
    loaded = load(f'token="SECRET" aws_storage {{ s3_bucket="b" {keys} }}')
    assert loaded.config.snapshot_agent.location == "s3://b/consul-snapshot"
    assert "SECRET" not in f"{loaded} {debug_config(loaded.config)}"


@pytest.mark.parametrize(
    ("block", "key"),
    [
        ('snapshot { interval="0" }', "interval"),
        ("snapshot { retain=-1 }", "retain"),
        (f'snapshot {{ encrypt_to=["{PUBLIC_KEY}", "{PRIVATE_KEY}"] }}', "encrypt_to"),
        (f'snapshot {{ encrypt_to=["{PUBLIC_KEY[:-1]}"] }}', "encrypt_to"),
        ('snapshot { encrypt_to=[""] }', "encrypt_to"),
        ('local_storage { path="s3://b" }', "path"),
        ('local_storage { path="raft/snapshots" }', "path"),
        ('local_storage { path="/b" } aws_storage { s3_bucket="b" }', "path"),
        ('aws_storage { s3_region="r" }', "s3_bucket"),
        ('aws_storage { s3_bucket="s3://b" }', "s3_bucket"),
        ('aws_storage { s3_bucket="b" s3_endpoint="https://a:SECRET@h" }', "s3_endpoint"),
        ('aws_storage { s3_bucket="b" secret_access_key="SECRET" }', "access_key_id"),
        ('aws_storage { s3_bucket="b" s3_kms_key="k" }', "s3_kms_key"),
        ('aws_storage { s3_bucket="b" role_arn="r" }', "role_arn"),
        ('azure_blob_storage { account_key="SECRET" }', "azure_blob_storage"),
    ],
)
def test_a_wrong_setting_is_refused_with_a_remedy(block: str, key: str) -> None:
    with pytest.raises(SettingError) as caught:
        load(block)
    assert caught.value.key.endswith(key)
    assert caught.value.remedy
    assert "SECRET" not in str(caught.value)


def test_the_command_of_consuls_snapshot_agent_names_the_setting(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["snapshot", "agent", "-interval=1h"]) == 1
    assert "snapshot_agent {" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("age_s", "path", "due_in_s"),
    [(600, "/b", 3000), (9000, "/b", 0), (-5, "/b", 3605), (-9000, "/b", 0), (600, "/new", 0)],
)
def test_one_is_due_after_the_interval_a_jump_of_the_clock_or_a_move(
    age_s: int, path: str, due_in_s: int
) -> None:
    state = ScheduleState(taken_s=1e9, last=SavedSnapshot("/b/file", "s1", "", 1, 1))
    assert state.due_in_s(SnapshotSchedule(path=path), 1e9 + age_s) == due_in_s


@pytest.mark.parametrize(("written", "value"), [("", None), ("false", False), ("true", True)])
def test_an_explicit_path_style_differs_from_none(written: str, value: bool | None) -> None:
    style = written and f"s3_force_path_style={written}"
    s3 = load(f'aws_storage {{ s3_bucket="b" {style} }}').config.snapshot_agent.s3
    assert s3.s3_force_path_style is value


def test_the_path_style_in_consuls_sample_file_chooses_no_bucket() -> None:
    assert load("aws_storage { s3_force_path_style=false }").config.snapshot_agent.s3 is None


def test_a_versioned_bucket_is_pointed_out() -> None:
    report = SnapshotsReport("s3://b", 3600, 30, encrypt_to=(PUBLIC_KEY,), keeps_versions=True)
    leader = ServerRow("s1", "", "", True, True, State.WORKS, "proconsul", snapshots=report)
    (note,) = advise(Overview("dc1", leader="s1", voters=3, servers=[leader], snapshots=report))
    assert note.reason == "s3://b keeps versions, so deleting snapshots frees no space."


async def test_an_unverified_snapshot_is_a_failure_that_waits_for_the_interval(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    unverified = JobResult(reason="a is stored, not verified", is_unverified=True)
    results = [JobResult(reason="it is down"), unverified, JobResult("b", keeps_versions=True)]
    monkeypatch.setattr(schedule, "run_job", mock.AsyncMock(side_effect=results))
    monkeypatch.setattr(schedule, "RETRY_S_MIN", 0)
    settings = SnapshotSchedule(enabled=True, path=str(tmp_path))
    async with leading_server(snapshot_agent=settings) as server:
        snapshots = server.scheduled_snapshots
        await until(lambda: snapshots.report().failures == 2)
        assert "stored, not verified" in snapshots.report().reason
        assert snapshots.report().last is None
        assert snapshots._retry_at - asyncio.get_running_loop().time() > 3500
        snapshots.reconfigure(settings)
        await until(lambda: snapshots.report().keeps_versions)


def test_a_leader_without_a_schedule_is_named() -> None:
    leader = ServerRow("s1", "", "", True, True, State.WORKS, "Consul 1.16.4")
    old = SnapshotsReport("/b", 3600, 30, age_seconds=8000)
    overview = Overview("dc1", leader="s1", voters=3, servers=[leader], snapshots=old)
    assert [item.cause for item in advise(overview)] == [
        "snapshots-overdue",
        "snapshots-unscheduled",
    ]


@pytest.mark.parametrize(("used", "due_in_s"), [((), 0), (("old",), 0), ((PUBLIC_KEY,), 3600)])
def test_one_is_due_when_the_keys_change(used: tuple[str, ...], due_in_s: int) -> None:
    schedule = load(f'snapshot {{ encrypt_to=["{PUBLIC_KEY}"] }}').config.snapshot_agent
    last = SavedSnapshot("/d/snapshots/file", "s1", "", 1, 1)
    assert ScheduleState(taken_s=1e9, last=last).due_in_s(schedule, 1e9, used) == due_in_s


@pytest.mark.parametrize(
    ("location", "with_key", "named"),
    [
        ("s3://b", [], "s1 or s2"),
        ("s3://b", ["s1"], "s2"),
        ("s3://b", ["s1", "s2"], ""),
        ("/nfs", [], "s1 or s2"),
        ("/local", [], ""),
        ("/local", ["s1"], "s2"),
    ],
)
def test_servers_whose_plain_snapshots_leave_the_machine_are_named(
    location: str, with_key: list[str], named: str
) -> None:
    last = SnapshotProtection("/nfs/file", is_on_network_mount=True)
    rows = []
    for node in ("s1", "s2"):
        keys = (PUBLIC_KEY,) if node in with_key else ()
        report = SnapshotsReport(location, 3600, 30, last_protection=last, encrypt_to=keys)
        rows.append(ServerRow(node, "", "", True, True, State.WORKS, "1", snapshots=report))
    overview = Overview("dc1", leader="s1", voters=3, servers=rows, snapshots=rows[0].snapshots)
    found = [(item.cause, item.reason.partition(" while ")[2]) for item in advise(overview)]
    assert found == ([("snapshots-unencrypted", f"{named} leads.")] if named else [])
