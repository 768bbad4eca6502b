"""`connect dial` and `connect proxy` between all kinds of sites, with real agents, Envoys and NAT."""

import time
from itertools import product
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S
from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import _add_service

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1200)]

DIGESTS = """python3 -S -c '
import contextlib, hashlib, socket, sys
listener = socket.create_server(("127.0.0.1", 8080))
while True:
    with listener.accept()[0] as caller, contextlib.suppress(OSError):
        digest = hashlib.sha256(caller.makefile("rb").read()).hexdigest()
        caller.send(f"{sys.argv[1]} {digest}".encode())
'"""
"""An application that responds only after the caller has closed its side."""
DIAL = "proconsul connect dial -token-file admin.token -service admin"


def _fails(node: Node, target: str, cause: str) -> None:
    node.until(f"! {DIAL} {target} < /dev/null > output && ! test -s output", cause)


def test_each_site_reaches_each_other_one_and_failures_name_their_cause(tmp_path: Path) -> None:
    with nat_sites(tmp_path, "shop1", "shop2", "dc2") as (hub, sites):
        shop1, shop2, dc2 = sites
        for site in sites:
            trust = "-full" if site is dc2 else "-branch"
            site.join(hub, f"{trust} -outbound-only -service digest")
        for node in (hub, *sites):
            node.run(f"{DIGESTS} {node.datacenter} > digest.log 2>&1 & application=$!")
            _add_service(node, "digest -port 8080" + " -separate" * (node in (hub, dc2)))
            create = "proconsul acl token create -local -service-identity admin"
            node.until(f"{create} | grep -oP 'SecretID: +\\K.*' > admin.token")
            node.run("head -c 3000000 /dev/urandom > data")

        for name in ("shop1", "dc1"):
            _fails(hub, f"digest.{name}", f"no intention allows .* dc:dc1/admin dc:{name}/digest")
        _fails(shop1, "digest.dc1", "A branch cannot tell .* dc:shop1/admin dc:dc1/digest")
        for node in (hub, *sites):
            hub.run(f"proconsul intention create dc:{node.datacenter}/admin digest")
        for caller, called in product((hub, *sites), repeat=2):
            wanted = f"{called.datacenter} {caller.run('sha256sum < data').split()[0]}"
            caller.until(f"{DIAL} digest.{called.datacenter} < data", wanted)
        started = time.monotonic()
        hub.run(f"for _ in {{1..10}}; do {DIAL} digest.shop1 < /dev/null; done")
        print(f"[measured] a whole call takes {(time.monotonic() - started) / 10:.2f} s")

        upstream = "-service admin -datacenter shop2 -upstream digest:5000"
        hub.run(f"proconsul connect proxy -token-file admin.token {upstream} > proxy.log 2>&1 &")
        call = "s = socket.create_connection(('127.0.0.1', 5000)); s.shutdown(1); print(s.recv(99))"
        hub.until(f'python3 -c "import socket; {call}"', "shop2")

        _fails(hub, "digest.shop9", "no datacenter of this name")
        _fails(hub, "till.shop1", "the catalog shows none")
        as_web = DIAL.replace("-service admin", "-service web")
        assert "needs service:write on web" in hub.shell.tries(f"{as_web} a", SLOW_S)[0]
        shop1.run("kill $application")
        # Another datacenter hides its catalog from a local token.
        as_operator = "-token-file own/config/tokens/management"
        _fails(hub, f"{as_operator} digest.shop1", "no instance is healthy")
        shop2.stop("agent")  # SSH is needed most when a site's server has failed.
        hub.until(f"{DIAL} digest.shop2 < /dev/null", "shop2")
        shop2.stop("connect")
        _fails(hub, "digest.shop2", "shop2 does not respond")
