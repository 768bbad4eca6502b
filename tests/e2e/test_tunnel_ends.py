"""What applications see at the end of a TCP call to an outbound-only site (docs/design/tunnels.md)."""

import socket
import time
from pathlib import Path

import pytest

from proconsul.dev import netns
from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import _add_service

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(600)]

TILL = """python3 -uS -c '
import socket, socketserver
class Till(socketserver.StreamRequestHandler):
    def handle(self):
        command = self.rfile.read(1)
        while command == b"d":
            self.wfile.write(bytes(65536))
        self.request.shutdown(socket.SHUT_WR)
        print(self.rfile.read())
socketserver.ThreadingTCPServer(("127.0.0.1", 8080), Till).serve_forever()
'"""
"""The command `d` starts an endless download. After any other, it half-closes, and prints the upload."""
DOWNLOADS = (
    "(exec 7<> /dev/tcp/127.0.0.1/5001; echo d >&7; test $(timeout 3 head -c9 <&7 | wc -c) = 9)"
)


def _call(caller: Node, command: bytes) -> socket.socket:
    caller.until(DOWNLOADS)
    connection = netns.connect(caller.shell.namespace, ("127.0.0.1", 5001), 30)
    connection.sendall(command)
    return connection


def _read_to_end(connection: socket.socket) -> None:
    while connection.recv(1 << 20):
        pass


def test_a_half_closed_call_goes_on_and_a_broken_one_is_an_error(tmp_path: Path) -> None:
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        shop.join(hub, "-branch -outbound-only -service till")
        hub.run("proconsul intention create dc:dc1/office till")
        shop.run(f"{TILL} > till.log 2>&1 &")
        _add_service(shop, "till -port 8080")
        _add_service(hub, "office", shop)

        with _call(hub, b"u") as upload:
            assert upload.recv(1) == b""
            time.sleep(5)
            upload.sendall(b"late data")
        shop.until("grep 'late data' till.log")

        with _call(hub, b"d") as download:
            assert download.recv(1)
            shop.stop("connect")
            with pytest.raises(ConnectionResetError):
                _read_to_end(download)
