"""`intention disconnect` closes open connections into a branch, with real agents and Envoys.

See docs/design/envoy.md.
"""

import re
import time
from pathlib import Path

import pytest

from tests.e2e.nat_sites import BOTH
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import _add_service
from tests.e2e.typed_machines import ALL_OPEN, some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1200)]

SSH = """python3 -S -c '
import socket
listener = socket.create_server(("127.0.0.1", 8080))
callers = []
while True:
    callers.append(listener.accept()[0])
    callers[-1].send(b"hello\\n")
'"""
"""An application that greets each caller, and closes no connection."""


def _open_session(caller: Node) -> None:
    """The file `closed` appears when the connection ends."""
    caller.until("timeout 2 head -1 < /dev/tcp/127.0.0.1/5000", "hello")
    caller.run("rm -f closed session; ((cat < /dev/tcp/127.0.0.1/5000 > session; touch closed) &)")
    caller.until("cat session", "hello")


def _assert_open(caller: Node) -> None:
    time.sleep(4)
    caller.run("! test -e closed")


def test_a_disconnect_closes_a_session_into_a_shop(tmp_path: Path) -> None:
    peers.namespaces()
    with some_machines(tmp_path, range(1, 5), ALL_OPEN) as shells:
        names = "dc1", "dc2", "shop1", "shop2"
        nodes = [Node(shell, name, "box", BOTH) for shell, name in zip(shells, names, strict=True)]
        hub, dc2, shop1, shop2 = nodes
        for node in nodes:
            node.run(f"PATH={Path(peers.envoy()).parent}:$PATH")
            is_branch = node in (shop1, shop2)
            options = ""
            if node is not hub:
                invite = f"proconsul federation invite {'-branch' if is_branch else '-full'}"
                output = hub.until(f"{invite} -role server -role gateway {node.datacenter}")
                options = "-join " + re.findall(r"proconsul1_\S+", output)[0]
            assert not node.set_up(options)
            token = (node if is_branch else hub).run("cat own/config/tokens/management")
            node.run(f"export CONSUL_HTTP_TOKEN={token}")
            node.wait_until_ready()
            if node is dc2:
                hub.until("proconsul federation relays dc1 dc2")
        # The destination has no entry. A wildcard admits the callers.
        hub.run("proconsul intention create '*' '*'; proconsul intention create 'branches:*' '*'")
        shop1.run(f"{SSH} > ssh.log 2>&1 &")
        _add_service(shop1, "ssh -port 8080")
        for caller in (hub, shop2):
            _add_service(caller, "admin -upstream ssh.shop1:5000")
            _open_session(caller)

        hub.run("proconsul intention disconnect dc:shop2/admin ssh")
        shop2.until("test -e closed")
        _assert_open(hub)

        group = '{"Kind": "datacenter-group", "Name": "eu", "Datacenters": ["%s"]}'
        hub.run(f"echo '{group % 'shop2'}' | proconsul config write -")
        hub.run("proconsul intention disconnect -wait 60s dc:dc1/admin dc:shop2/ssh")
        _assert_open(hub)
        hub.run(f"echo '{group % 'shop1'}' | proconsul config write -")
        for destination in "dc:shop1/ssh", "group:eu/ssh":
            hub.run(f"proconsul intention disconnect admin {destination}")
            hub.until("test -e closed")
            _open_session(hub)

        _open_session(shop2)
        hub.run("proconsul intention create -deny admin ssh")
        for caller in (hub, shop2):
            caller.until("test -e closed")

        hub.run("proconsul intention delete admin ssh")
        _open_session(hub)
        shop1.stop("agent")  # Its Envoys keep the session, and get no change.
        hub.run("proconsul intention disconnect '*' '*'")
        hub.run("proconsul config delete -kind mesh -name mesh")
        _assert_open(hub)
        shop1.start("agent")
        hub.until("test -e closed")

        dc2.until("proconsul federation promote dc2")
        _open_session(hub)
        _assert_open(hub)
        dc2.run("proconsul intention disconnect admin '*'")
        hub.until("test -e closed")
