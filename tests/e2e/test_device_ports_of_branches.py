"""`services add` gives a device in a branch behind NAT its ports, and a branch calls the centre's."""

from pathlib import Path

import pytest

from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import _add_service

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

GREETER = """python3 -S -c '
import socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    with listener.accept()[0] as caller:
        caller.send(f"port {sys.argv[1]}".encode())
'"""
"""It speaks first, so a caller that got past the handshake would hear it."""


def _add_device(node: Node, name: str) -> None:
    node.run(f"for port in 7000 7001 7002; do {GREETER} $port > /dev/null 2>&1 & done")
    _add_service(node, f"{name} -external 127.0.0.1:7000-7001 -protocol tcp")


def _heard(local_port: int) -> str:
    return f'echo "[$(cat < /dev/tcp/127.0.0.1/{local_port} 2> /dev/null)]"'


def test_ports_are_named_in_both_directions(tmp_path: Path) -> None:
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        shop.join(hub, "-branch -outbound-only -service hmi -service till")
        _add_device(shop, "hmi")
        _add_device(hub, "press")
        _add_service(hub, "scada -upstream hmi.shop1/7001:8001 -upstream hmi.shop1/7002:8002")
        _add_service(shop, "till -upstream press.dc1/7001:8001 -upstream press.dc1/7002:8002")
        rules = {hub: "dc:dc1/scada dc:shop1/hmi", shop: "dc:shop1/till dc:dc1/press"}
        for caller, rule in rules.items():
            hub.run(f"proconsul intention create {rule}")
            caller.until(_heard(8001), r"\[port 7001\]")
            assert "[]" in caller.run(_heard(8002))

        hub.until("proconsul mesh why scada hmi.shop1/7001", "hmi has the port 7001")
        hub.until("! proconsul mesh why scada hmi.shop1/7002", "no port 7002, but 7000-7001")
        hub.until("proconsul status -dir own; true", "hmi has no port 7002")
        for caller, rule in rules.items():
            hub.run(f"proconsul intention delete {rule}")
            caller.until(_heard(8001), r"\[\]")
