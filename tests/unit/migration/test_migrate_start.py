"""`migrate check` names what would stop an agent, or a new cluster, while Consul still runs."""

import json
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.migration.findings import ClusterMember, Findings
from proconsul.migration.report import build_report
from proconsul.migration.start import check_start
from proconsul.runtime.snapshot_memory import MemoryGuard, SnapshotTooLargeError
from tests.support.kept_records import RECORDED_SNAPSHOT

SERVER = {
    "server": True,
    "bootstrap_expect": 1,
    "bind_addr": "192.0.2.1",
    "acl": {"enabled": True, "default_policy": "deny"},
    "verify_incoming": False,
}
SINK = {"type": "file", "format": "json", "delivery_guarantee": "best-effort"}


def _file(path: Path, settings: dict[str, Any]) -> str:
    config = {"data_dir": str(path), **SERVER, **settings}
    file = path / "agent.json"
    file.write_text(json.dumps({key: value for key, value in config.items() if value is not None}))
    return str(file)


def _findings(path: Path, settings: dict[str, Any], servers: int = 1, **mode: Any) -> Findings:
    findings = Findings(
        [ClusterMember(f"s{n}", "1.16.4", "server") for n in range(servers)], **mode
    )
    findings.check_configuration([_file(path, settings)], [], {})
    assert findings.config, findings.obstacles
    check_start(findings)
    return findings


@pytest.mark.parametrize(
    ("settings", "status", "message"),
    [
        ({}, 0, "is safe"),
        ({"verify_incoming": None}, 2, "refuses to begin a cluster"),
        ({"datacenter": "dc2"}, 2, "The snapshot is of dc1, but this server is in dc2"),
        ({"server": None, "bootstrap_expect": None}, 3, "a client's configuration"),
    ],
)
def test_a_snapshot_is_safe_only_with_a_server_that_would_restore_it(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    settings: dict[str, Any],
    status: int,
    message: str,
) -> None:
    flags = f"-snapshot={RECORDED_SNAPSHOT}", f"-config-file={_file(tmp_path, settings)}"
    assert main(["migrate", "check", "-agents-checked", *flags]) == status
    assert message in capsys.readouterr().out


@pytest.mark.parametrize("mode", [{}, {"is_by_snapshot": True}, {"is_agent_only": True}])
def test_an_open_server_port_is_unsafe_in_every_kind_of_check(
    tmp_path: Path, mode: dict[str, bool]
) -> None:
    assert _findings(tmp_path, {}, **mode).verdict == "safe"
    findings = _findings(tmp_path, {"verify_incoming": None}, **mode)
    assert findings.verdict == "unsafe"
    assert str(findings.obstacles + findings.warnings).count("verifies no caller") == 1
    assert "proconsul setup" not in str(findings.obstacles)


def test_the_check_of_one_agent_does_not_tell_anybody_to_begin(tmp_path: Path) -> None:
    steps = build_report(_findings(tmp_path, {}, is_agent_only=True)).steps
    assert len(steps) == 2
    assert all("migrate check" in step for step in steps)


@pytest.mark.parametrize("flags", [[], ["-agents-checked"]])
def test_other_agents_are_a_step_until_they_are_checked(
    capsys: pytest.CaptureFixture[str], flags: list[str]
) -> None:
    main(["migrate", "check", f"-snapshot={RECORDED_SNAPSHOT}", *flags])
    assert ("on every other agent" in capsys.readouterr().out) == (not flags)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"bootstrap_expect": None, "retry_join": ["192.0.2.2"]}, "set bootstrap_expect = 3"),
        ({"bootstrap_expect": 5, "retry_join": ["192.0.2.2"]}, "set bootstrap_expect = 3"),
        ({"bootstrap_expect": 3}, "name the others in retry_join"),
    ],
)
def test_servers_that_would_not_begin_a_cluster_obstruct_only_a_snapshot(
    tmp_path: Path, settings: dict[str, Any], message: str
) -> None:
    (obstacle,) = _findings(tmp_path, settings, 3, is_by_snapshot=True).obstacles
    assert message in obstacle
    assert _findings(tmp_path, settings, 3).verdict == "safe"


@pytest.mark.parametrize(
    ("settings", "file", "message"),
    [
        ({"watches": [{"type": "novel", "args": ["true"]}]}, "", "novel"),
        ({"recursors": ["192.0.2.1:99999"]}, "", "Invalid recursor address"),
        ({}, "serf/local.keyring", "keyring"),
        ({}, "serf/remote.keyring", "keyring"),
    ],
)
@pytest.mark.parametrize("is_by_snapshot", [False, True])
def test_what_the_agent_refuses_only_at_its_start_is_an_obstacle(
    tmp_path: Path, settings: dict[str, Any], file: str, message: str, is_by_snapshot: bool
) -> None:
    if file:
        (tmp_path / "serf").mkdir()
        (tmp_path / file).write_text("damaged")
    (obstacle,) = _findings(tmp_path, settings, is_by_snapshot=is_by_snapshot).obstacles
    assert obstacle.startswith("The agent would not start")
    assert message in obstacle


def test_a_recovery_file_obstructs_only_a_start_beside_consuls_log(tmp_path: Path) -> None:
    (tmp_path / "raft").mkdir()
    for name in ("raft.db", "peers.json"):
        (tmp_path / "raft" / name).touch()
    assert "peers.json is in Consul's directory" in str(_findings(tmp_path, {}).obstacles)
    assert _findings(tmp_path, {}, is_by_snapshot=True).verdict == "safe"


@pytest.mark.parametrize(
    ("path", "verdict"), [("new/audit.json", "safe"), ("agent.json/audit.json", "unsafe")]
)
def test_an_audit_log_must_be_writable_and_is_not_created(
    tmp_path: Path, path: str, verdict: str
) -> None:
    audit = {"enabled": True, "sink": {"a": {**SINK, "path": str(tmp_path / path)}}}
    assert _findings(tmp_path, {"audit": audit}).verdict == verdict
    assert [file.name for file in tmp_path.iterdir()] == ["agent.json"]


def test_a_range_of_virtual_ips_rules_out_only_a_rolling_migration(tmp_path: Path) -> None:
    settings = {"connect": {"virtual_ip_cidr_v4": "10.9.0.0/16"}}
    assert "migrate by snapshot" in str(_findings(tmp_path, settings).obstacles)
    assert _findings(tmp_path, settings, is_by_snapshot=True).verdict == "safe"
    assert _findings(tmp_path, settings, is_agent_only=True).verdict == "safe"


@pytest.mark.parametrize("is_server", [False, True])
def test_a_server_is_warned_if_a_restore_would_not_fit_into_its_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_server: bool
) -> None:
    def check(guard: MemoryGuard, *_sizes: int) -> None:
        if guard._is_rehearsal:
            raise SnapshotTooLargeError("its keys need more")

    monkeypatch.setattr(MemoryGuard, "check", check)
    findings = _findings(tmp_path, {} if is_server else {"server": None, "bootstrap_expect": None})
    with RECORDED_SNAPSHOT.open("rb") as archive:
        findings.check_snapshot(archive)
    assert findings.has_acls
    assert str(findings.warnings).count("its keys need more") == is_server
