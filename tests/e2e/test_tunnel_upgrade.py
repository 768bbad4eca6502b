"""Outbound-only branches of the previous release upgrade under calls, in any order.

See docs/design/tunnels.md.
"""

import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import WRITE, _add_service
from tests.support.previous_build import extract_previous

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1200)]

PORTS = {"before": 5001, "after": 5002, "away": 5003}
ECHO = """python3 -S -c '
import socketserver
class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while self.request.send(self.request.recv(1)): pass
socketserver.ThreadingTCPServer(("127.0.0.1", 8080), Echo).serve_forever()
'"""
CALLER = """python3 -uS -c '
import socket, sys, time
def connect(): return socket.create_connection(("127.0.0.1", int(sys.argv[1])), 15)
lasting = None
while not time.sleep(0.5):
    try:
        lasting = lasting or connect()
        for each in lasting, connect():
            each.send(b"x")
            assert each.recv(1)
        print("ok")
    except (OSError, AssertionError):
        lasting = None
        print("failed")
'"""
"""Twice a second, it uses both a new connection and a lasting one."""
ENDED_SESSIONS = "grep 'a tunnel of .* has ended' connect.log | wc -l"


def _failures(hub: Node, names: list[str]) -> dict[str, int]:
    """Waits until several calls in a row have passed. Returns the failures so far by site."""
    for name in names:
        hub.run(f"echo mark >> {name}.calls")
    for name in names:
        hub.until(f"test $(tail -8 {name}.calls | grep -c ok) = 8")
        hub.until(WRITE + name)
    return {name: int(hub.run(f"grep failed {name}.calls | wc -l")) for name in names}


def _upgrade_agent(node: Node, hub: Node, online: list[str]) -> None:
    """No call is lost, and no session of a splicer ends."""
    before = _failures(hub, online)
    sessions = hub.run(ENDED_SESSIONS)
    node.stop("agent", signal="TERM")
    node.run("BUILD=")
    node.start("agent")
    node.wait_until_ready()
    time.sleep(5)
    assert _failures(hub, online) == before
    assert hub.run(ENDED_SESSIONS) == sessions


def _upgrade_gateway(node: Node, hub: Node, online: list[str]) -> None:
    """The restart of a site's only gateway affects only that site."""
    before = _failures(hub, online)
    node.stop("connect", signal="TERM")
    node.run("BUILD=")
    node.start("connect")
    after = _failures(hub, online)
    print(
        f"[measured] failed calls around the gateway of {node.datacenter}: {before}, then {after}"
    )
    affected = [name for name in online if after[name] > before[name]]
    assert affected == (online if node is hub else [node.datacenter])


@pytest.mark.parametrize(
    "steps",
    [(_upgrade_agent, _upgrade_gateway), (_upgrade_gateway, _upgrade_agent)],
    ids=["agents first", "gateways first"],
)
def test_sites_upgrade_before_the_hub_after_it_and_after_an_absence(
    tmp_path: Path, steps: Sequence[Callable[[Node, Node, list[str]], None]]
) -> None:
    with nat_sites(tmp_path, *PORTS, build=extract_previous(tmp_path)) as (hub, sites):
        before, after, away = sites
        for site in sites:
            site.join(hub, "-branch -outbound-only -often-offline -service till")
            site.run(f"{ECHO} > till.log 2>&1 &")
            _add_service(site, "till -port 8080")
        hub.run("proconsul intention create dc:dc1/office till")
        _add_service(
            hub, "office" + "".join(f" -upstream till.{name}:{PORTS[name]}" for name in PORTS)
        )
        for name, port in PORTS.items():
            hub.run(f"{CALLER} {port} >> {name}.calls 2>&1 &")
        _failures(hub, [*PORTS])
        away.stop()

        for node in (before, hub, after):
            for step in steps:
                step(node, hub, ["before", "after"])
        logged = hub.run("cat connect.log")
        time.sleep(10)
        assert hub.run("cat connect.log") == logged, "the relay logs for the absent site"
        away.start()
        for step in steps:
            step(away, hub, [*PORTS])
        hub.until("proconsul federation status")
