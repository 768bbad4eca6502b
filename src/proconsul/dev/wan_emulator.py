"""Emulates distance, packet loss and a stateful firewall in the WAN of a world of namespaces.

Many kernels lack netem. The WAN therefore routes all packets into a TUN device, and a process writes them
back later. It is a process of its own, so that a busy test does not delay the packets.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import random
import select
import socket
import struct
import subprocess
import sys
import time
from dataclasses import astuple

from proconsul.dev import netns
from proconsul.dev.spec import WanLink, WorldError

_DEVICE = "distance"
_TUNSETIFF = 0x400454CA
_IFF_TUN = 0x0001
_IFF_NO_PI = 0x1000
_TCP = 6
_SYN = 0x02
_READS_MAX = 64


class WanEmulator:
    """Controls the process. It ends with `close`, or with the process that started it."""

    def __init__(self, namespace: str, bridge: str) -> None:
        """Diverts the packets that arrive at `bridge`. Raises `WorldError`."""
        self._process = subprocess.Popen(
            netns.command(namespace, [sys.executable, "-m", __name__, bridge]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,
        )

    def shape(self, link: WanLink) -> None:
        self._command(" ".join(map(str, astuple(link))))

    def delay(self, address: str, delay_s: float) -> None:
        self._command(f"delay {address} {delay_s}")

    def forget(self) -> None:
        self._command("forget")

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _command(self, line: str) -> None:
        commands = self._process.stdin
        replies = self._process.stdout
        assert commands is not None
        assert replies is not None
        with contextlib.suppress(BrokenPipeError):
            commands.write(f"{line}\n".encode())
        if not replies.read(1):
            raise WorldError("the WAN emulator has ended; it needs /dev/net/tun and policy routing")


class _Path:
    """Decides when each IPv4 packet arrives."""

    def __init__(self) -> None:
        self.link = WanLink()
        self.flows: set[frozenset[bytes]] | None = None
        """The TCP connections that began after the firewall lost its state; None if it never did."""
        self._busy_until: dict[bytes, float] = {}
        """By source address."""
        self.delays_s: dict[bytes, float] = {}
        """Further delays by destination address."""

    def arrival(self, packet: bytes, now: float) -> float | None:
        """Returns None if the packet is dropped."""
        link = self.link
        source = packet[12:16]
        if not self._passes_firewall(packet) or random.random() < link.loss:
            return None
        if len(packet) > link.packet_bytes_max:
            return None
        sent = now
        if link.bytes_per_s:
            sent = max(now, self._busy_until.get(source, 0.0)) + len(packet) / link.bytes_per_s
            if sent > now + link.queue_s_max:
                return None
            self._busy_until[source] = sent
        return sent + link.round_trip_s / 2 + self.delays_s.get(packet[16:20], 0.0)

    def _passes_firewall(self, packet: bytes) -> bool:
        if self.flows is None or packet[9] != _TCP:
            return True
        tcp = packet[(packet[0] & 0x0F) * 4 :]
        flow = frozenset((packet[12:16] + tcp[0:2], packet[16:20] + tcp[2:4]))
        if tcp[13] & _SYN:
            self.flows.add(flow)
        return flow in self.flows


def _divert(bridge: str) -> int:
    """Routes the bridge's packets into a new TUN device, and returns its descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", _DEVICE.encode(), _IFF_TUN | _IFF_NO_PI))
    netns.ip_batch([
        f"link set {_DEVICE} txqueuelen 20000 up",
        f"route add default dev {_DEVICE} table 100",
        f"rule add iif {bridge} table 100",  # codespell:ignore iif
    ])  # fmt: skip
    return device


def _relay(device: int) -> None:
    """Delays packets, and confirms each command on standard input with one byte, until the input ends."""
    path = _Path()
    order = itertools.count()
    in_flight: list[tuple[float, int, bytes]] = []
    while True:
        timeout_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        if 0 in select.select([0, device], [], [], timeout_s)[0]:
            match os.read(0, 256).split():
                case []:
                    return
                case [b"forget"]:
                    path.flows = set()
                case [b"delay", address, delay_s]:
                    path.delays_s[socket.inet_aton(address.decode())] = float(delay_s)
                case numbers:
                    path.link = WanLink(*map(float, numbers))
            os.write(1, b".")
        with contextlib.suppress(BlockingIOError):
            for _ in range(_READS_MAX):
                packet = os.read(device, 2048)
                if packet[0] >> 4 == 4 and (due := path.arrival(packet, time.monotonic())):
                    heapq.heappush(in_flight, (due, next(order), packet))
        now = time.monotonic()
        while in_flight and in_flight[0][0] <= now:
            os.write(device, heapq.heappop(in_flight)[2])


if __name__ == "__main__":
    _relay(_divert(sys.argv[1]))
