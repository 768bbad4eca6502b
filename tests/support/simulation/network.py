"""TCP and UDP in memory, between hosts that have addresses, a clock and a power switch.

Buffers have no limit. As on a real network, a peer that lost power or is behind a partition sends no
reset: connections to it stall, and then time out.
"""

import asyncio
import errno
import os
import socket
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextvars import copy_context
from itertools import count
from typing import Any, NamedTuple

from proconsul.net.tcp import KEEPALIVE_IDLE_S, UNACKED_S_MAX
from proconsul.util.address import Address, is_ip
from tests.support.simulation.disks import Disks
from tests.support.simulation.kernel import Kernel, Process

LAN_DELAY_S = 0.0005
WAN_DELAY_S = 0.01
RETRANSMIT_S = 1.0
SYN_ATTEMPTS = 127
_FIN = object()
_RESET = object()
_KEEPALIVE = object()


def os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class Trail(NamedTuple):
    """The mesh gateways that a stream with this server name has reached so far."""

    origin: Host
    name: str = ""
    gateways: tuple[Host, ...] = ()
    transits: int = 0
    """How many of them took it into their transit listener."""


class Nat(NamedTuple):
    """A router before a datacenter that forwards no port. Replacing it drops all its connections silently."""

    address: str
    restarts: int = 0


class NetworkPath(NamedTuple):
    """How a connection was dialled."""

    source: Host
    address: Address
    target: Host
    nat: Nat | None

    def is_open(self) -> bool:
        source, address, target, nat = self
        network = source.network
        if nat is not None and network.nats.get(source.datacenter) != nat:
            return False
        return network.route(source, address) is target


class Network:
    """The hosts, and the rules by which they reach each other."""

    def __init__(self, firewall: Callable[[Any, Any, Address], bool]) -> None:
        """`firewall` gets the source, the destination and the dialled address. False drops the packet."""
        self.kernel = Kernel()
        self.firewall = firewall
        self.started_at = int(time.time())
        self.disks = Disks()
        self.records = {"localhost": "127.0.0.1"}
        """The DNS of all machines: the IP address of each name."""
        self.hosts: dict[str, Host] = {}
        """By private and by public IP address."""
        self.cuts: set[tuple[Host, Host]] = set()
        """Datagrams from the first to the second host are lost, and connections that it dials stall."""
        self.nats: dict[str, Nat] = {}
        """By datacenter."""
        self.dropped_by_nat: set[tuple[Host, Host]] = set()
        """The hosts that have tried to reach one behind a NAT from outside, each with that one."""
        self.trails: dict[Trail, float] = {}
        """When each was last seen, by the kernel's clock."""
        self.wiretaps: dict[str, dict[object, bytearray]] = {}
        """By datacenter: the streams of its `Wiretap`."""
        self.wire = Process(Host(self, "network", "", ""))
        """Runs the timers that outlive a sender."""

    def route(self, source: Host, address: Address) -> Host | None:
        """Returns the host at which a packet arrives, or None if it is lost."""
        if source.owns(address[0]):
            return source
        target = self.hosts.get(address[0])
        if target and target.datacenter in self.nats and source.datacenter != target.datacenter:
            self.dropped_by_nat.add((source, target))
            return None
        if target is None or not (source.is_on and target.is_on) or (source, target) in self.cuts:
            return None
        if not (source.has_address and target.has_address):
            return None
        return target if self.firewall(source, target, address) else None

    def replace_nat(self, datacenter: str, nat: Nat) -> None:
        """Idle connections notice the loss of their mapping only by TCP's keepalive."""
        former, self.nats[datacenter] = self.nats[datacenter], nat
        for process in self.kernel.processes:
            for end in process.sockets:
                if isinstance(end, Connection) and end.path.nat == former:
                    process.call_later(KEEPALIVE_IDLE_S, end._send, _KEEPALIVE)


class Host:
    """A machine as its processes see it."""

    def __init__(self, network: Network, name: str, datacenter: str, address: str) -> None:
        self.network = network
        self.name = name
        self.datacenter = datacenter
        self.address = address
        self.is_on = True
        self.has_address = True
        """False from a boot until the network is configured."""
        self.is_disk_full = False
        self.source_address = ""
        """If set, connections to other hosts come from this address, as with a second interface."""
        self.clock_offset_s = 0.0
        """How far the wall clock is ahead."""
        self.tamper: Callable[[str, bytes], Awaitable[bytes]] | None = None
        """Gets the method and the body of each RPC response to another datacenter, and replaces the body."""
        self.processes: list[Process] = []
        self.ports: dict[tuple[str, str, int], Port] = {}
        self._ephemeral = count(32768)
        network.hosts[address] = self

    def __repr__(self) -> str:
        return self.name

    def wall(self) -> float:
        return self.network.started_at + self.network.kernel.now + self.clock_offset_s

    def owns(self, ip: str) -> bool:
        return (ip == self.address and self.has_address) or ip == "0.0.0.0" or ip.startswith("127.")

    def resolve(self, name: str, port: int | None, *_: Any, **__: Any) -> list[Any]:
        if not is_ip(ip := self.network.records.get(name, name)):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port or 0))]

    def delay_s(self, other: Host) -> float:
        return LAN_DELAY_S if other.datacenter == self.datacenter else WAN_DELAY_S

    def listen(self, process: Process, kind: str, address: Address, receiver: Any) -> Port:
        key = kind, address[0], address[1] or next(self._ephemeral)
        if key in self.ports or not self.owns(address[0]):
            raise os_error(errno.EADDRINUSE if key in self.ports else errno.EADDRNOTAVAIL)
        return Port(process, key, receiver)

    def port_at(self, kind: str, address: Address) -> Port | None:
        """A public address is translated to the private one."""
        ip = address[0] if self.owns(address[0]) else self.address
        number = address[1]
        return self.ports.get((kind, ip, number)) or self.ports.get((kind, "0.0.0.0", number))

    async def connect(self, process: Process, address: Address, factory: Any) -> tuple[Any, Any]:
        address = self.network.records.get(address[0], address[0]), address[1]
        await asyncio.sleep(2 * self.delay_s(self.network.hosts.get(address[0], self)))
        for _ in range(SYN_ATTEMPTS):
            if target := self.network.route(self, address):
                break
            await asyncio.sleep(RETRANSMIT_S)
        else:
            raise os_error(errno.ETIMEDOUT)
        if (port := target.port_at("tcp", address)) is None:
            raise os_error(errno.ECONNREFUSED)
        nat = (
            None if target.datacenter == self.datacenter else self.network.nats.get(self.datacenter)
        )
        source = nat.address if nat else self.source_address or self.address
        local = (address[0] if self.owns(address[0]) else source, next(self._ephemeral))
        near = port.accept(process, NetworkPath(self, address, target, nat), local, address)
        near.open(factory)
        return near, near.protocol


class Port:
    """A listening TCP socket as an `asyncio.Server`, or a UDP socket as a transport."""

    def __init__(self, process: Process, key: tuple[str, str, int], receiver: Any) -> None:
        self.process = process
        self._key = key
        self.receiver = receiver
        self.context = copy_context()
        self.sockets = [self]
        process.host.ports[key] = self
        process.sockets[self] = None

    def getsockname(self) -> Address:
        return self._key[1:]

    def accept(
        self, caller: Process, path: NetworkPath, local: Address, remote: Address
    ) -> Connection:
        """Returns the caller's end of a new connection, which it has to `open`."""
        near = Connection(caller, path, local, remote)
        far = Connection(self.process, path, self.getsockname(), local)
        near.peer = far
        far.peer = near
        far.context = self.context.copy()
        self.process.call_soon(far.open, self.receiver, context=far.context)
        return near

    def sendto(self, data: bytes, address: Address) -> None:
        host = self.process.host
        target = host.network.route(host, address)
        if target and (port := target.port_at("udp", address)):
            packet = bytes(data), (host.address, self._key[2])
            port.process.call_later(LAN_DELAY_S, port.receiver, *packet, context=port.context)

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self not in self.process.sockets

    def close(self) -> None:
        if not self.is_closing():
            del self.process.host.ports[self._key], self.process.sockets[self]

    async def wait_closed(self) -> None:
        pass


class Connection(asyncio.Transport):
    """One end of a TCP connection."""

    def __init__(
        self, process: Process, path: NetworkPath, local: Address, remote: Address
    ) -> None:
        super().__init__({"sockname": local, "peername": remote})
        self.process = process
        self.context = copy_context()
        self.path = path
        self.peer: Connection
        self.trail = Trail(path.source)
        """At the accepting end. A proxy replaces it by that of the stream that it forwards."""
        self.protocol: Any = None
        self._network = process.host.network
        self._delay_s = path.source.delay_s(path.target)
        self._unsent: list[Any] = []
        self._unread: deque[Any] = deque()
        self._is_closed = self._is_paused = self._has_sent_fin = False
        process.sockets[self] = None

    def open(self, factory: Callable[[], Any]) -> None:
        self.protocol = factory()
        self.protocol.connection_made(self)

    def write(self, data: Any) -> None:
        if data:
            self._send(bytes(data))

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        self.write(b"".join(list_of_data))

    def write_eof(self) -> None:
        if not self._has_sent_fin:
            self._has_sent_fin = True
            self._send(_FIN)

    def close(self) -> None:
        if self.process.host.is_on:
            self.write_eof()
        self._end(None)

    abort = close

    def _force_close(self, _error: Exception | None) -> None:
        """The TLS of asyncio calls this."""
        self.close()

    def _end(self, error: OSError | None) -> None:
        if not self._is_closed:
            self._is_closed = True
            del self.process.sockets[self]
            self.process.call_soon(self._report_end, error, context=self.context)
            self.peer.process.call_later(KEEPALIVE_IDLE_S, self.peer._send, _KEEPALIVE)

    def _report_end(self, error: OSError | None) -> None:
        protocol, self.protocol = self.protocol, None
        protocol.connection_lost(error)

    def _send(self, segment: object) -> None:
        if not self._is_closed:
            if not self._unsent:
                self._network.wire.call_later(self._delay_s, self._transmit, 0.0)
            self._unsent.append(segment)

    def _transmit(self, waited_s: float) -> None:
        if self.path.is_open():
            segments = self._unsent
            self._unsent = []
            receiver = self.peer
            if receiver._is_closed:
                if receiver._unsent:
                    receiver._unsent.append(_RESET)
                    return
                segments = [_RESET]
                receiver = self
            receiver._unread += segments
            receiver.process.call_soon(receiver._deliver, context=receiver.context)
        elif waited_s < UNACKED_S_MAX:
            self._network.wire.call_later(RETRANSMIT_S, self._transmit, waited_s + RETRANSMIT_S)
        else:
            self._unsent.clear()
            self._end(os_error(errno.ETIMEDOUT))

    def _deliver(self) -> None:
        while self._unread and not (self._is_paused or self._is_closed):
            segment = self._unread.popleft()
            if type(segment) is bytes:
                self._receive(segment)
            elif segment is _RESET:
                self._end(os_error(errno.ECONNRESET))
            elif segment is _FIN and not self.protocol.eof_received():
                self.close()

    def _receive(self, data: bytes) -> None:
        if not isinstance(self.protocol, asyncio.BufferedProtocol):
            self.protocol.data_received(data)
            return
        buffer = self.protocol.get_buffer(-1)
        if len(data) > len(buffer):
            self._unread.appendleft(data[len(buffer) :])
            data = data[: len(buffer)]
        buffer[: len(data)] = data
        self.protocol.buffer_updated(len(data))

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        self.process.call_soon(self._deliver, context=self.context)

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def is_closing(self) -> bool:
        return self._is_closed

    def can_write_eof(self) -> bool:
        return True

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass
