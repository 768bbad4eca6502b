"""A device that speaks UDP, its client, and the commands of Net-SNMP."""

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import override

from tests.support import peers

LOOPBACK = "127.0.0.1"
LOCATION = "hall-3"


def snmpd(folder: Path, port: int) -> list[str]:
    """Returns the command of an SNMP agent on the loopback, whose `sysLocation` is `LOCATION`."""
    settings = ["--rocommunity=public", f"--sysLocation={LOCATION}", f"--persistentDir={folder}"]
    modules = ["-m", "", "-I", "system_mib,vacm_conf"]
    return [peers.snmpd(), "-f", "-C", "-Le", *modules, *settings, f"udp:{LOOPBACK}:{port}"]


def snmpget(port: int) -> list[str]:
    """Returns the command that asks once for `sysLocation`."""
    options = ["-v2c", "-c", "public", "-m", "", "-r", "0", "-t", "2", "-Oqv"]
    return [peers.snmpget(), *options, f"{LOOPBACK}:{port}", "1.3.6.1.2.1.1.6.0"]


class UdpDevice(socketserver.UDPServer):
    """Returns each datagram, and notes it with its sender."""

    def __init__(self, port: int = 0) -> None:
        super().__init__((LOOPBACK, port), socketserver.BaseRequestHandler)
        self.port: int = self.socket.getsockname()[1]
        self.senders: dict[bytes, tuple[str, int]] = {}

    @override
    def finish_request(self, request: object, client_address: tuple[str, int]) -> None:
        assert isinstance(request, tuple)
        self.senders[request[0]] = client_address
        self.socket.sendto(request[0], client_address)


@contextmanager
def udp_device(port: int = 0) -> Iterator[UdpDevice]:
    with UdpDevice(port) as device:
        threading.Thread(target=device.serve_forever, args=(0.05,)).start()
        try:
            yield device
        finally:
            device.shutdown()


class Flow(socket.socket):
    """One socket of a client."""

    def __init__(self, port: int, host: str = LOOPBACK) -> None:
        super().__init__(type=socket.SOCK_DGRAM)
        self.connect((host, port))

    def is_answered(self, data: bytes, timeout_s: float = 0.5) -> bool:
        """Sends a datagram, and waits for it. Late responses to earlier ones are skipped."""
        self.settimeout(timeout_s)
        with suppress(TimeoutError, ConnectionRefusedError):
            self.send(data)
            while self.recv(1 << 16) != data:
                pass
            return True
        return False
