"""A client machine without a sidecar calls into a branch, through real Envoys.

See docs/design/tunnels.md, docs/design/calls.md.
"""

import re
from pathlib import Path

import pytest

from proconsul.domain.federation.gateway_banner import GatewayAdmission, client_hello
from tests.e2e.bare_machines import SLOW_S
from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

ECHO = """python3 -S -c '
import socketserver
class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(b"shop2 " + line)
socketserver.ThreadingTCPServer(("127.0.0.1", 2222), Echo).serve_forever()
'"""
IS_REFUSED = """python3 -S -c '
import socket, sys
with socket.create_connection(("10.9.0.1", 8443)) as gateway:
    gateway.send(bytes.fromhex(sys.argv[1]))
    try:
        print("admitted" if gateway.recv(99) else "refused")
    except OSError:
        print("refused")
'"""
DIAL = "proconsul connect dial -token-file admin.token -service admin"
HTTP = """'{"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}'"""


def _join(hub: Node, node: Node, flags: str) -> None:
    output = hub.until(f"proconsul federation invite {flags} {node.datacenter}")
    assert not node.set_up("-join " + re.findall(r"proconsul1_\S+", output)[0])


def _add(node: Node, arguments: str) -> None:
    output = node.until(f"proconsul services add -dir own {arguments}")
    (command,) = re.findall(r"connect envoy .*", output)
    node.run(f"(proconsul {command} >> sidecars.log 2>&1 &)")


def test_a_client_is_admitted_from_its_first_leaf_until_its_revocation(tmp_path: Path) -> None:
    peers.namespaces()
    probe = f"{IS_REFUSED} {client_hello(GatewayAdmission.PROXIES).hex()}"
    with some_machines(tmp_path, (1, 2, 3, 4), only_gateways((1, 2, 3))) as shells:
        hub = Node(shells[0], "dc1", "s1", "server,gateway")
        desk = Node(shells[1], "dc1", "desk", "client")
        idle = Node(shells[2], "dc1", "idle", "client")
        shop = Node(shells[3], "shop2", "box", "server,gateway")
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.wait_until_ready()
        _join(hub, shop, "-branch -outbound-only -service ssh -service db")
        for client in desk, idle:
            _join(hub, client, "-role client")
        shop.run(f"{ECHO} > echo.log 2>&1 &")
        _add(shop, "ssh -port 2222 -protocol tcp")
        _add(shop, "db -port 2222")
        for service in "ssh", "db":
            hub.run(f"proconsul intention create dc:dc1/admin {service}")
        create = "proconsul acl token create -service-identity admin"
        token = hub.run(f"{create} | grep -oP 'SecretID: +\\K.*' | tee admin.token").strip()
        desk.run(f"echo {token} > admin.token")
        for service in "ssh", "db":
            hub.until(f"echo ready | {DIAL} {service}.shop2", "shop2 ready")
        desk.until("proconsul catalog nodes -token-file admin.token", "desk")
        hub.run("proconsul snapshot save before.snap")
        hub.run(f"mkfifo input; {DIAL} ssh.shop2 < input > session 2>&1 & exec 7> input")
        hub.until("echo first >&7; cat session", "shop2 first")

        assert "refused" in desk.run(probe)
        assert "shop2 hello" in desk.run(f"echo hello | {DIAL} ssh.shop2")
        assert "admitted" in desk.run(probe)
        assert "refused" in idle.run(probe)
        hub.until("echo second >&7; cat session", "shop2 second")

        upstream = "-service admin -upstream db.shop2:5432"
        desk.run(f"proconsul connect proxy -token-file admin.token {upstream} > proxy.log 2>&1 &")
        desk.until("(exec 8<> /dev/tcp/127.0.0.1/5432; echo up >&8; head -1 <&8)", "shop2 up")

        hub.run("proconsul snapshot restore -access=restore before.snap")
        desk.until(probe, "refused")
        assert "shop2 again" in desk.run(f"echo again | {DIAL} ssh.shop2")

        hub.run(f"echo {HTTP} | proconsul config write -")
        greeting = f"printf 'SSH-2.0-OpenSSH_9.2\\r\\n' | {DIAL}"
        desk.until(f"! {greeting} db.shop2", "protocol http.*-protocol tcp")
        assert desk.shell.tries(f"{greeting} ssh.shop2", SLOW_S)[0].startswith("shop2 SSH")

        hub.run("proconsul machines revoke -force dc1/desk")
        desk.until(probe, "refused")
