"""The Python client in processes that fork, and under real gunicorn."""

import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, ROOT, AgentProcess, Agents, synced, until
from tests.support import peers

pytestmark = pytest.mark.ci

APPLICATION = """
import os, sys
from gunicorn.app.wsgiapp import run
from proconsul.client import Client

def application(environ, start_response):
    start_response("200 OK", [])
    return [str(os.getpid()).encode()]

if __name__ == "__main__":
    client = Client()
    with client.registration("shop", port=8080), client.lock("shop/deploy"):
        run()
"""
EACH_WORKER = """
from contextlib import ExitStack
from proconsul.client import Client

stack = ExitStack()

def post_worker_init(worker):
    stack.enter_context(Client().registration("shop", port=8080))
    with open("started", "a") as file:
        file.write(".")

def worker_exit(server, worker):
    stack.close()
"""
ELECTION = """
import sys
from contextlib import suppress
from proconsul.client import Client, LockLostError

client = Client()
while True:
    with suppress(LockLostError), client.leadership("leader", "a", ttl_s=3, lock_delay_s=1) as term:
        print("elected", file=sys.stderr)
        term.lost.wait()
"""


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[AgentProcess]:
    agents = Agents(tmp_path)
    try:
        server = synced(agents.server(OURS, "s1", session_ttl_min="1s"))
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"{server.address}:8500")
        yield server
    finally:
        agents.close()


def test_no_child_harms_a_recipe_of_its_parent(agent: AgentProcess) -> None:
    command = [sys.executable, "-m", "tests.support.forking_client"]
    subprocess.run(command, cwd=ROOT, timeout=300, check=True)
    assert agent.get("/v1/session/list") == []


@contextmanager
def gunicorn(agent: AgentProcess, path: Path, *start: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs two workers, each of which is replaced after one request."""
    (path / "shop.py").write_text(APPLICATION)
    (path / "gunicorn").symlink_to(peers.gunicorn())
    options = ["-w2", "--max-requests=1", f"-b{agent.address}:8080", "shop:application"]
    with subprocess.Popen([sys.executable, *start, *options], cwd=path) as master:
        try:
            until(lambda: worker_of(agent))
            yield master
        finally:
            master.terminate()
    assert master.returncode == 0
    assert not agent.get("/v1/agent/services")


def worker_of(agent: AgentProcess) -> int:
    with urllib.request.urlopen(f"http://{agent.address}:8080", timeout=60) as response:
        return int(response.read())


@pytest.mark.nightly
def test_recycled_workers_leave_the_masters_lock_and_service_alone(
    agent: AgentProcess, tmp_path: Path
) -> None:
    with gunicorn(agent, tmp_path, "shop.py"):
        held = agent.get("/v1/kv/shop/deploy/.lock")
        assert len({worker_of(agent) for _ in range(10)}) == 10
        assert held[0]["Session"]
        assert agent.get("/v1/kv/shop/deploy/.lock") == held
        assert "shop-8080" in agent.get("/v1/agent/services")
    assert not agent.get("/v1/kv/?keys")


@pytest.mark.nightly
def test_the_guides_hooks_outlast_workers_and_the_agent(
    agent: AgentProcess, tmp_path: Path
) -> None:
    guide = (ROOT / "docs/how-to/python.md").read_text()
    (hooks,) = re.findall(r"(?s)```python\n(# gunicorn.conf.py.*?)```", guide)
    (tmp_path / "gunicorn.conf.py").write_text(hooks)
    with gunicorn(agent, tmp_path, "-m", "gunicorn") as master:
        registered = until(lambda: agent.get("/v1/catalog/service/shop"))
        master.send_signal(signal.SIGHUP)
        assert len({worker_of(agent) for _ in range(10)}) == 10
        assert agent.get("/v1/catalog/service/shop") == registered
        agent.stop()
        assert len({worker_of(agent) for _ in range(4)}) == 4
        agent.start()
        until(lambda: agent.get("/v1/health/service/shop?passing"))


@pytest.mark.nightly
def test_workers_on_one_port_share_their_registration(agent: AgentProcess, tmp_path: Path) -> None:
    (tmp_path / "gunicorn.conf.py").write_text(EACH_WORKER)
    started = tmp_path / "started"
    with gunicorn(agent, tmp_path, "-m", "gunicorn"):
        until(lambda: len(started.read_text()) == 3)
        removals = agent.log().count("removed service")
        for count in range(4, 10):
            worker_of(agent)
            until(lambda count=count: len(started.read_text()) == count)
        assert agent.log().count("removed service") == removals
    until(lambda: agent.log().count("removed service") == removals + 1)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["absent", "hangs"])
def test_the_election_loop_outlasts_an_outage_beyond_the_ttl(
    agent: AgentProcess, fault: str
) -> None:
    with subprocess.Popen([sys.executable, "-c", ELECTION], stderr=subprocess.PIPE) as candidate:
        try:
            assert candidate.stderr.readline() == b"elected\n"
            agent.stop() if fault == "absent" else agent.suspend()
            assert any(b"cannot acquire" in line for line in candidate.stderr)
            agent.start() if fault == "absent" else agent.resume()
            assert b"elected\n" in candidate.stderr
        finally:
            candidate.kill()
    until(lambda: not agent.get("/v1/kv/?keys"))
