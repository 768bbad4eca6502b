"""Agents start with configurations in the style of every Consul since 1.4.

The files in `configurations/` are of our own making, with the shapes that real ones have. Their names say
which version they were written for; paths in them lead to the test's directory.
"""

import shutil
import signal
import socket
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, until
from tests.support.certs import TestAuthority

pytestmark = pytest.mark.ci

FILES = sorted((Path(__file__).parent / "configurations").iterdir())


@pytest.fixture
def etc(tmp_path: Path) -> Path:
    """What configurations call /etc/consul.d, with certificates."""
    authority = TestAuthority(tmp_path)
    files = authority.server("server-1", "dc1")
    etc = tmp_path / "etc"
    etc.mkdir()
    shutil.copy(authority.ca_file, etc / "ca.pem")
    shutil.copy(files.certificate, etc / "cert.pem")
    shutil.copy(files.key, etc / "key.pem")
    return etc


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.name)
def test_an_agent_starts_with(file: Path, etc: Path, tmp_path: Path) -> None:
    text = file.read_text()
    for place, here in (
        ("/etc/consul.d", etc), ("/opt/consul", tmp_path / "data"), ("/var/log/consul", tmp_path),
    ):  # fmt: skip
        text = text.replace(place, str(here))
    given = tmp_path / file.name
    given.write_text(text)
    agent = Agents(tmp_path).make(OURS, "agent")
    # Ours has the addresses; flags win over both files.
    agent.config = {}
    flags = ["-config-file", str(given), "-bind", agent.address, "-client", agent.address]
    if "server" in file.name:
        flags.append("-bootstrap-expect=1")
    agent.start(*flags)
    try:
        until(lambda: "Consul agent running!" in agent.log() or _ended(agent))
    finally:
        agent.stop(signal.SIGKILL)
    assert "Consul agent running!" in agent.log(), agent.log()
    if "log_file" in text:
        (log,) = tmp_path.glob("consul.log")
        assert "[INFO]" in log.read_text()


def test_a_unit_of_type_notify_is_ready_when_its_agent_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(30)
        manager.bind(f"\0{tmp_path}")
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{tmp_path}")
        agent = Agents(tmp_path).make(OURS, "agent", server=True, bootstrap=True).start()
        try:
            assert manager.recv(100) == b"READY=1"
        finally:
            agent.stop(signal.SIGKILL)


def _ended(agent: AgentProcess) -> bool:
    return agent._process is not None and not agent._process.running
