"""A person dials a shop behind NAT from a client, and real Envoys end that when she is removed.

See docs/design/certificates.md.
"""

import shutil
import time
from pathlib import Path

import pytest

from proconsul.mesh.envoy.names import caller_hints
from tests.e2e.setup_federation import Node
from tests.e2e.test_dial_from_a_client import ECHO, _add, _join
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

REMOVAL_S = 30
SAVED_CALL = """python3 -S -c '
import json, os, socket, ssl, sys
leaf = json.load(open(sys.argv[1]))
with open("saved.pem", "w") as file:
    file.write(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
context = ssl._create_unverified_context(certfile="saved.pem")
name = "ssh.default.shop2.internal." + leaf["ServiceURI"].split("/")[2]
context.set_alpn_protocols(sys.argv[2:])
try:
    with context.wrap_socket(socket.create_connection(("10.9.0.1", 8443), 9), server_hostname=name) as call:
        call.send(b"saved\\n")
        print(call.recv(99) or "refused", flush=True)
        if "HOLD" in os.environ:
            call.settimeout(None)
            call.recv(99)
except OSError as error:
    print("refused", error)
'"""
SAVE = """python3 -S -c '
import sys, urllib.request
token = open(sys.argv[1] + ".token").read().strip()
url = "http://127.0.0.1:8500/v1/agent/connect/ca/leaf/people"
request = urllib.request.Request(url, headers={"X-Consul-Token": token})
open(sys.argv[1] + ".json", "wb").write(urllib.request.urlopen(request).read())
'"""


def _dial(person: str) -> str:
    return f"proconsul connect dial -token-file {person}.token -service people ssh.shop2"


def test_her_open_connection_ends_and_her_saved_certificate_is_refused(tmp_path: Path) -> None:
    peers.namespaces()
    hints = " ".join(caller_hints("people", "dc1"))
    with some_machines(tmp_path, (1, 2, 3), only_gateways((1, 2))) as shells:
        hub = Node(shells[0], "dc1", "s1", "server,gateway")
        desk = Node(shells[1], "dc1", "desk", "client")
        shop = Node(shells[2], "shop2", "box", "server,gateway")
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.wait_until_ready()
        _join(hub, shop, "-branch -outbound-only -service ssh")
        _join(hub, desk, "-role client")
        shop.run(f"{ECHO} > echo.log 2>&1 &")
        _add(shop, "ssh -port 2222 -protocol tcp")
        hub.run("proconsul intention create dc:dc1/people ssh")
        for person in "ada", "bob":
            secret = hub.run(f"proconsul people add -role dial {person} 2> /dev/null").strip()
            desk.run(f"echo {secret} > {person}.token")
            desk.until(f"echo ready | {_dial(person)}", "shop2 ready")
            desk.run(f"{SAVE} {person}")
        desk.run(
            f"mkfifo input; ({_dial('ada')}; echo has ended) < input > session 2>&1 & exec 7> input"
        )
        desk.until("echo first >&7; cat session", "shop2 first")
        assert "shop2 saved" in desk.run(f"{SAVED_CALL} ada.json {hints}")

        upstream = "-service people -upstream ssh.shop2:5432"
        desk.run(
            f"proconsul connect proxy -token-file bob.token {upstream} > proxy.log 2>&1 7>&- &"
        )
        desk.until("(exec 8<> /dev/tcp/127.0.0.1/5432; echo up >&8; head -1 <&8)", "shop2 up")

        began = time.monotonic()
        assert "Arrived in 2 of 2 sites" in hub.run("proconsul people remove -wait 30s ada")
        desk.until("(echo again >&7) 2> /dev/null; cat session", "has ended")
        assert "refused" in desk.run(f"{SAVED_CALL} ada.json {hints}")
        assert time.monotonic() - began < REMOVAL_S
        assert "refused" in desk.run(f"{SAVED_CALL} ada.json")
        assert "shop2 saved" in desk.run(f"{SAVED_CALL} bob.json {hints}")
        assert "shop2 hello" in desk.run(f"echo hello | {_dial('bob')}")


def test_her_connection_ends_although_the_site_that_has_signed_is_away(tmp_path: Path) -> None:
    peers.namespaces()
    call = f"{SAVED_CALL} ada.json {' '.join(caller_hints('people', 'dc3'))}"
    with some_machines(tmp_path, (1, 2, 3), only_gateways()) as shells:
        hub = Node(shells[0], "dc1", "s1", "server,gateway")
        shop = Node(shells[1], "shop2", "box", "server,gateway")
        signer = Node(shells[2], "dc3", "u1", "server,gateway")
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.wait_until_ready()
        _join(hub, shop, "-branch -outbound-only -service ssh")
        _join(hub, signer, "-full -role server -role gateway")
        shop.run(f"{ECHO} > echo.log 2>&1 &")
        _add(shop, "ssh -port 2222 -protocol tcp")
        for site in "dc1", "dc3":
            hub.run(f"proconsul intention create dc:{site}/people ssh")
        hub.run("proconsul people add -role dial bob > bob.token")
        secret = hub.run("proconsul people add -role dial ada 2> /dev/null").strip()
        signer.run(f"echo {secret} > ada.token")
        signer.until(f"{SAVE} ada")
        shutil.copy(signer.shell.directory / "ada.json", hub.shell.directory)
        hub.until(call, "shop2 saved")
        hub.until(f"echo ready | {_dial('bob')}", "shop2 ready")
        signer.stop()

        hub.run(f"(HOLD=1 {call}; echo has ended) > session 2>&1 &")
        assert "has ended" not in hub.until("cat session", "shop2 saved")
        began = time.monotonic()
        assert "Not yet: dc3" in hub.run("proconsul people remove ada")
        hub.until("cat session", "has ended")
        assert time.monotonic() - began < REMOVAL_S
        hub.until(f"echo hello | {_dial('bob')}", "shop2 hello")
        assert "refused" in hub.run(call)
