"""Outbound-only branches of release 0.2.0 upgrade under calls, in any order (ADR 79)."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from proconsul.mesh.envoy.legacy_tunnels.relay import STAND_IN_PORT
from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import WRITE, _add_service
from tests.support.previous_build import extract_previous

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.extended, pytest.mark.timeout(1200)]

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


def _failures(hub: Node, names: list[str]) -> dict[str, int]:
    """Waits until several calls in a row have passed. Returns the failures so far by site."""
    for name in names:
        hub.run(f"echo mark >> {name}.calls")
    for name in names:
        hub.until(f"test $(tail -8 {name}.calls | grep -c ok) = 8")
        hub.until(WRITE + name)
    return {name: int(hub.run(f"grep failed {name}.calls | wc -l")) for name in names}


def _upgrade(node: Node, hub: Node, online: list[str]) -> None:
    """The agent's restart loses no call. That of a site's only gateway affects only that site."""
    before = _failures(hub, online)
    node.stop("agent", signal="TERM")
    node.run("BUILD=")
    node.start("agent")
    node.wait_until_ready()
    time.sleep(5)
    assert _failures(hub, online) == before
    node.stop("connect", signal="TERM")
    node.start("connect")
    after = _failures(hub, online)
    print(
        f"[measured] failed calls around the gateway of {node.datacenter}: {before}, then {after}"
    )
    affected = [name for name in online if after[name] > before[name]]
    assert affected == (online if node is hub else [node.datacenter])


def _expect_legacy_sites(hub: Node, count: int) -> None:
    stand_ins = f"ss -Htn state established sport {STAND_IN_PORT} | awk '{{print $3}}' | sort -u"
    hub.until(f"test $({stand_ins} | wc -l) = {count}")


def test_sites_upgrade_before_the_hub_after_it_and_after_an_absence(tmp_path: Path) -> None:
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

        for node, legacy_sites in ((before, 2), (hub, 1), (after, 0)):
            _upgrade(node, hub, ["before", "after"])
            _expect_legacy_sites(hub, legacy_sites)
        away.start()
        _expect_legacy_sites(hub, 1)
        _upgrade(away, hub, [*PORTS])
        _expect_legacy_sites(hub, 0)
        hub.until("proconsul federation status")
