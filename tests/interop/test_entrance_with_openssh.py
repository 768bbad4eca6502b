"""Real OpenSSH reaches a service behind a real Envoy through the entrance's process, and nothing else."""

import hashlib
import signal
import socket
import socketserver
import struct
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import override

import pytest

from proconsul.dev.ports import free_ports
from proconsul.dev.waiting import until
from tests.support.entrance_site import LOOPBACK, START_S, EntranceSite, entrance_site

pytestmark = [pytest.mark.peer, pytest.mark.ci]

UPLOAD = bytes(range(256)) * 20_000
DIGEST = hashlib.sha256(UPLOAD).digest()


class _Digests(socketserver.StreamRequestHandler):
    """Responds only after the caller has closed its side."""

    @override
    def handle(self) -> None:
        self.wfile.write(hashlib.sha256(self.rfile.read()).digest())


@contextmanager
def _digest_service() -> Iterator[int]:
    with socketserver.ThreadingTCPServer((LOOPBACK, 0), _Digests) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server.server_address[1]
        server.shutdown()


def _ssh(site: EntranceSite, *options: str) -> subprocess.CompletedProcess[bytes]:
    command = site.ssh("carl", *options)
    return subprocess.run(command, input=UPLOAD, capture_output=True, check=False, timeout=START_S)


def _digest_of(connection: socket.socket) -> bytes:
    with connection, connection.makefile("rb") as response:
        connection.sendall(UPLOAD)
        connection.shutdown(socket.SHUT_WR)
        return response.read()


def _by_socks(port: int, name: bytes) -> socket.socket:
    connection = socket.create_connection((LOOPBACK, port), START_S)
    connection.sendall(b"\5\1\0")
    assert connection.recv(2) == b"\5\0"
    connection.sendall(b"\5\1\0\3" + bytes([len(name)]) + name + struct.pack(">H", 80))
    assert connection.recv(10, socket.MSG_WAITALL)[:2] == b"\5\0"
    return connection


def test_openssh_forwards_as_the_intentions_allow_until_she_is_removed(tmp_path: Path) -> None:
    with ExitStack() as stack:
        systemd = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        systemd.bind("")
        systemd.settimeout(START_S)
        notify = {"NOTIFY_SOCKET": f"@{systemd.getsockname()[1:].decode()}"}
        service_port = stack.enter_context(_digest_service())
        site = stack.enter_context(entrance_site(tmp_path, notify))
        assert {systemd.recv(99), systemd.recv(99)} == {b"READY=1", b"WATCHDOG=1"}
        site.add_person("carl")
        site.add_service("digest", service_port)

        def refusal(target: str) -> bytes:
            result = _ssh(site, "-W", target)
            assert result.returncode
            assert not result.stdout
            return result.stderr

        until(lambda: refusal("digest:80"), accept=lambda text: b"open failed" in text)
        site.command("intention", "create", "contractor", "digest")
        until(lambda: _ssh(site, "-W", "digest.hub:80").stdout, "", START_S, accept=DIGEST.__eq__)
        assert b"administratively prohibited" in refusal(f"{LOOPBACK}:{service_port}")
        remote = "-R", f"{LOOPBACK}:0:{LOOPBACK}:{service_port}", "-o", "ExitOnForwardFailure=yes"
        assert b"remote port forwarding failed" in _ssh(site, "-N", *remote).stderr

        local, socks = free_ports(2)
        forwards = "-L", f"{LOOPBACK}:{local}:digest.hub:502", "-D", f"{LOOPBACK}:{socks}"
        session = site.run("ssh", *site.ssh("carl", "-N", "-o", "RekeyLimit=1M", *forwards))
        first = until(lambda: socket.create_connection((LOOPBACK, local), START_S))
        second = until(lambda: _by_socks(socks, b"digest.service.consul"))
        assert [_digest_of(second), _digest_of(first)] == [DIGEST, DIGEST]

        site.command("people", "remove", "carl")
        assert session.wait(START_S)
        assert b"Permission denied (publickey)" in refusal("digest:80")
        until(
            lambda: site.command("people", "connections", "-csv"),
            accept=lambda rows: rows.count(f",{len(UPLOAD)},{len(DIGEST)}") == 3,
        )
        site.entrance.signal(signal.SIGTERM)
        assert site.entrance.wait(START_S)
        assert site.entrance.status == 0
        assert "Traceback" not in site.entrance.tail(1000)
