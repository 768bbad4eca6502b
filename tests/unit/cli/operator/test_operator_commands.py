"""`operator` and `snapshot` against a tiny HTTP server."""

import io
import socket
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.wire.raft import Configuration
from tests.unit.cli.cli_support import Agent, fake_agent

CONFIG = (
    b'{"CleanupDeadServers":true,"LastContactThreshold":"200ms","MaxTrailingLogs":250,'
    b'"MinQuorum":0,"ServerStabilizationTime":"10s","RedundancyZoneTag":"",'
    b'"DisableUpgradeMigration":false,"UpgradeVersionTag":"","CreateIndex":4,"ModifyIndex":9}'
)


AUTOPILOT = "/v1/operator/autopilot/configuration"


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    with fake_agent(monkeypatch) as first:
        yield first


@pytest.fixture
def archive() -> bytes:
    out = io.BytesIO()
    meta = ArchiveMeta("2-9-16", 9, 2, Configuration(), 1, 5)
    write_archive(out, meta, io.BytesIO(b"state"), 0)
    return out.getvalue()


def test_only_the_given_settings_are_changed(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    agent.responses[f"GET {AUTOPILOT}"] = (200, CONFIG)
    assert main(["operator", "autopilot", "set-config", "-min-quorum=3",
                 "-last-contact-threshold=1.5s"]) == 0  # fmt: skip
    assert capsys.readouterr().out == "Configuration updated!\n"
    method, path, body, _ = agent.requests[-1]
    assert (method, path) == ("PUT", f"{AUTOPILOT}?cas=9")
    assert b'"MinQuorum": 3' in body
    assert b'"LastContactThreshold": "1.5s"' in body
    assert b'"MaxTrailingLogs": 250' in body
    agent.responses[AUTOPILOT] = (200, False)
    assert main(["operator", "autopilot", "set-config"]) == 1
    assert "could not be atomically updated" in capsys.readouterr().out
    assert main(["operator", "autopilot", "set-config", "-last-contact-threshold=x"]) == 1
    assert main(["operator", "autopilot", "get-config"]) == 0
    assert "MinQuorum = 0\n" in capsys.readouterr().out


def test_leadership_is_handed_over(agent: Agent, capsys: pytest.CaptureFixture[str]) -> None:
    path = "/v1/operator/raft/transfer-leader"
    agent.responses[f"POST {path}"] = (200, b'{"Success":true}')
    assert main(["operator", "raft", "transfer-leader"]) == 0
    assert main(["operator", "raft", "transfer-leader", "-id=i"]) == 0
    assert capsys.readouterr().out == "Success\nSuccess\n"
    assert [request[1] for request in agent.requests] == [path, f"{path}?id=i"]


def test_a_snapshot_gets_its_name_once_it_is_whole(
    agent: Agent, archive: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "backup.snap"
    agent.responses["/v1/snapshot"] = (200, archive[:-5])
    assert main(["snapshot", "save", str(path)]) == 1
    assert "Error verifying snapshot file: unexpected EOF" in capsys.readouterr().err
    agent.responses["/v1/snapshot"] = (500, "No cluster leader")
    assert main(["snapshot", "save", str(path)]) == 1
    assert capsys.readouterr().err == (
        "Error saving snapshot: Unexpected response code: 500 (No cluster leader)\n"
    )
    assert list(tmp_path.iterdir()) == []
    agent.responses["/v1/snapshot"] = (200, archive)
    assert main(["snapshot", "save", "-for-consul", "2.0.4", str(path)]) == 1
    assert "has ignored -for-consul" in capsys.readouterr().err
    assert (agent.requests[-1][1], path.exists()) == ("/v1/snapshot?for-consul=2.0.4", False)
    assert main(["snapshot", "save", "-stale", str(path)]) == 0
    assert capsys.readouterr().out == "Saved and verified snapshot to index 77\n"
    assert agent.requests[-1][1] == "/v1/snapshot?stale="
    assert list(tmp_path.iterdir()) == [path]
    assert path.read_bytes() == archive
    assert main(["snapshot", "inspect", str(path)]) == 0
    shown = "ID           2-9-16\nSize         5\nIndex        9\nTerm         2\nVersion      1\n"
    assert capsys.readouterr().out.startswith(shown + "\nType ")
    agent.responses["PUT /v1/snapshot"] = (200, b"")
    assert main(["snapshot", "restore", str(path)]) == 0
    assert agent.requests[-1][:3] == ("PUT", "/v1/snapshot", archive)
    assert main(["snapshot", "save", str(tmp_path / "no" / "where")]) == 1
    assert "no such file or directory" in capsys.readouterr().err


def test_a_snapshot_is_written_through_nobodys_link(
    agent: Agent, archive: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    agent.responses["GET /v1/snapshot"] = (200, archive)
    precious = tmp_path / "precious"
    precious.write_bytes(b"mine")
    directory = tmp_path / "shared"
    directory.mkdir()
    for name in ("a.snap", "a.snap.unverified"):
        (directory / name).symlink_to(precious)
    path = directory / "a.snap"
    assert main(["snapshot", "save", str(path)]) == 0
    assert precious.read_bytes() == b"mine"
    assert path.read_bytes() == archive
    assert (path.is_symlink(), path.stat().st_mode & 0o777) == (False, 0o600)
    agent.responses["GET /v1/snapshot"] = (200, archive[:50])
    assert main(["snapshot", "save", str(path)]) == 1
    assert "Error verifying snapshot file" in capsys.readouterr().err
    assert path.read_bytes() == archive
    assert {p.name for p in directory.iterdir()} == {"a.snap", "a.snap.unverified"}


def test_why_a_restore_is_refused_is_shown_though_its_bytes_were_not_read(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "large.snap"
    with path.open("wb") as file:
        file.truncate(64 << 20)
    listener = socket.create_server(("127.0.0.1", 0))

    def refuse() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.recv(4096)
            response = b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 5\r\n\r\nlater"
            connection.sendall(response)

    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{listener.getsockname()[1]}")
    refusing = threading.Thread(target=refuse)
    refusing.start()
    try:
        assert main(["snapshot", "restore", str(path)]) == 1
    finally:
        refusing.join()
        listener.close()
    text = "Error restoring snapshot: Unexpected response code: 429 (later)\n"
    assert capsys.readouterr().err == text


def test_a_snapshot_in_a_data_directory_can_be_inspected(
    archive: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul #10089."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as packed:
        for name in ("meta.json", "state.bin"):
            (tmp_path / name).write_bytes((packed.extractfile(name) or io.BytesIO()).read())
    command = ["snapshot", "inspect", str(tmp_path / "state.bin")]
    assert main(command) == 0
    assert capsys.readouterr().out.startswith("ID           2-9-16\n")
    (tmp_path / "state.bin").write_bytes(b"")
    assert main(command) == 1


def test_keys_can_be_listed_recursively_without_values(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul #13493."""
    agent.responses["/v1/kv/a"] = (200, ["a/b/c"])
    assert main(["kv", "get", "-keys", "-recurse", "a"]) == 0
    assert agent.requests[-1][1] == "/v1/kv/a?keys="
    numbers = dict.fromkeys(("CreateIndex", "Flags", "LockIndex", "ModifyIndex"), 1)
    agent.responses["/v1/kv/a"] = (200, [{"Key": "a/b/c", "Value": "eA==", **numbers}])
    assert main(["kv", "get", "-keys", "-recurse", "-detailed", "a"]) == 0
    assert capsys.readouterr().out.endswith("Session          -\n\n")


@pytest.mark.usefixtures("agent")
def test_proxy_defaults_are_called_global(
    agent: Agent, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul #14833."""
    (tmp_path / "a.hcl").write_text('Kind = "proxy-defaults"')
    agent.responses["/v1/config/proxy-defaults/global"] = (403, "Permission denied")
    assert main(["config", "write", str(tmp_path / "a.hcl")]) == 0
    assert capsys.readouterr().out == "Config entry written: proxy-defaults/global\n"


def test_ports_are_checked_on_the_agents_host_by_default(agent: Agent) -> None:
    """Consul #18329."""
    assert main(["troubleshoot", "ports", f"-ports={agent.server.server_port}"]) == 0
