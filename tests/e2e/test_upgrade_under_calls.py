"""With one gateway in each datacenter, an upgrade loses calls only when an Envoy restarts."""

import json
import time
from pathlib import Path

import pytest

from tests.e2e.setup_federation import Node, setup_federation
from tests.support.previous_build import extract_previous

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.nightly]

RETIREMENT_S = 70
"""Within this time, proxies have closed the connections of every resource that an upgrade replaces."""
CALLER = """python3 -uS -c '
import http.client, time
def connect(): return http.client.HTTPConnection("127.0.0.1", 5000, timeout=15)
lasting = connect()
while not time.sleep(0.1):
    try:
        for each in lasting, connect():
            each.request("GET", "/")
            assert (body := each.getresponse().read()) == b"hello from dc2\\n", body
        print("ok")
    except (OSError, AssertionError, http.client.HTTPException) as error:
        lasting = connect()
        print("failed", time.strftime("%X"), repr(error))
'"""
"""Ten times a second, it uses both a new connection and a lasting one. It repeats no request."""


def _take_failures(caller: Node) -> list[str]:
    """Waits until 30 calls in a row have passed, and returns the failures since the last time."""
    caller.run("echo mark >> calls")
    caller.until("test $(tail -30 calls | grep -cx ok) = 30")
    return caller.run("sed -n '/^failed/p' calls; : > calls").splitlines()


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_only_the_restart_of_an_envoy_loses_calls(tmp_path: Path, protocol: str) -> None:
    dc1 = {"s1": "server,gateway", "c1": "client"}
    dc2 = {"t1": "server,gateway", "c2": "client"}
    defaults = json.dumps({"Kind": "service-defaults", "Name": "api", "Protocol": protocol})
    with setup_federation(tmp_path, dc1, dc2, extract_previous(tmp_path)) as federation:
        s1, c1, t1, c2 = federation.nodes
        s1.run(f"echo '{defaults}' | proconsul config write -")
        c2.until("proconsul config read -kind service-defaults -name api", protocol)
        c1.run(f"{CALLER} >> calls 2>&1 &")
        _take_failures(c1)

        for node in (s1, t1, c1, c2):
            node.stop("agent", signal="TERM")
            node.run("BUILD=")
            node.start("agent")
            node.wait_until_ready()
            assert not _take_failures(c1), f"after the agent of {node.name}"
        time.sleep(RETIREMENT_S)
        assert not _take_failures(c1), "after all agents"

        lost = {}
        for node in (t1, c2, s1, c1):
            if "gateway" in node.roles:
                node.stop("connect", signal="TERM")
                node.start("connect")
            else:
                node.stop("sidecar", signal="TERM")
                node.start_sidecar()
            lost[node.name] = len(_take_failures(c1))
        print(f"[measured] {protocol}: calls lost by each Envoy's restart: {lost}")
        assert any(lost.values()), "the caller notices no failure"
        time.sleep(RETIREMENT_S)
        assert not _take_failures(c1), "after all Envoys"
        federation.assert_whole()
