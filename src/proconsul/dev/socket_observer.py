"""Finds direct traffic between the servers of a world on the loopback interface, without root.

A refused connection or a datagram leaves no socket behind. So the observer itself listens at the addresses
that servers advertise to other datacenters, and records whatever arrives. For all other addresses it samples
the servers' TCP sockets (proc_net(5)), which misses datagrams and very short connections.

A sampled connection is seen only if it lasts about 100 ms.
"""

import contextlib
import os
import selectors
import socket
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from proconsul.dev.spec import RPC_PORT, WAN_GOSSIP_PORT, Host, WorldError
from proconsul.dev.waiting import Missing, until
from proconsul.util.address import Address, host_port

SAMPLE_S = 0.1
_SELF_TEST_S = 10.0
_DECOYS = (
    (socket.SOCK_STREAM, RPC_PORT),
    (socket.SOCK_STREAM, WAN_GOSSIP_PORT),
    (socket.SOCK_DGRAM, WAN_GOSSIP_PORT),
)


@dataclass(slots=True)
class SocketObservations:
    """What the observer has seen since its start."""

    to_gateways: set[str] = field(default_factory=set)
    """The inodes of the servers' connections to gateways."""
    direct: set[str] = field(default_factory=set)
    """A description of each direct connection or attempt."""


class SocketObserver:
    """Observes from `start` to `stop`. `servers` has the running servers by their process IDs."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self.servers: Mapping[int, Host] = {}
        self._hosts = hosts
        self._seen = SocketObservations()
        self._decoys = selectors.PollSelector()
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="socket-observer", daemon=True)

    def start(self) -> None:
        """Raises WorldError if the observer misses the traffic of its own test, and OSError."""
        servers = [host for host in self._hosts if host.is_server]
        if len(servers) > 1:
            for server in servers:
                self._listen(server)
            self._test_itself(*servers[:2])
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join()
        for key in list(self._decoys.get_map().values()):
            self._decoys.unregister(key.fileobj).data[0].close()

    def observe(self) -> SocketObservations:
        """Takes one more sample, and returns a copy of all observations. Raises WorldError."""
        if not self._thread.is_alive():
            raise WorldError("the observer of sockets does not run")
        return self._sample()

    def _listen(self, server: Host) -> None:
        for kind, port in _DECOYS:
            decoy = socket.socket(type=kind)
            self._decoys.register(decoy, selectors.EVENT_READ, (decoy, server))
            decoy.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            decoy.bind((server.wan, port))
            if kind == socket.SOCK_STREAM:
                decoy.listen()

    def _test_itself(self, source: Host, target: Host) -> None:
        """Poses as `source`, and reaches `target` in each way that has to be seen."""

        def sees_all() -> None:
            if len(seen := self._sample().direct) <= len(_DECOYS):
                raise Missing(f"it has only seen {sorted(seen)}")

        for kind, port in _DECOYS:
            with socket.socket(type=kind) as probe:
                probe.connect((target.wan, port))
                probe.send(b"test")
        self.servers = {os.getpid(): source}
        with (
            socket.create_server((target.lan, 0)) as listener,
            socket.create_connection(listener.getsockname()),
        ):
            until(sees_all, "the observer of sockets sees its own test traffic", _SELF_TEST_S)
        self.servers = {}
        self._seen = SocketObservations()

    def _run(self) -> None:
        while not self._stopped.wait(SAMPLE_S):
            self._sample()

    def _sample(self) -> SocketObservations:
        with self._lock:
            self._read_connections()
            self._read_decoys()
            return SocketObservations(set(self._seen.to_gateways), set(self._seen.direct))

    def _read_connections(self) -> None:
        """All connections come from 127.0.0.1, so only the process tells which server has dialled."""
        remotes = _remote_addresses()
        owners = {address: host for host in self._hosts for address in (host.lan, host.wan)}
        for pid, server in self.servers.items():
            for inode in remotes.keys() & _sockets_of(pid):
                peer = owners.get(remotes[inode][0])
                if peer and peer.is_gateway:
                    self._seen.to_gateways.add(inode)
                elif peer and peer.dc_number != server.dc_number:
                    address = host_port(remotes[inode])
                    self._seen.direct.add(f"{server.name} -> {peer.name} at {address}")

    def _read_decoys(self) -> None:
        for key, _ in self._decoys.select(0):
            decoy, server = key.data
            target = f"{server.name} at {host_port(decoy.getsockname())}"
            if decoy.type == socket.SOCK_STREAM:
                self._seen.direct.add(f"a connection to {target}")
                decoy.accept()[0].close()
            else:
                self._seen.direct.add(f"a datagram to {target}")
                decoy.recv(1)


def _remote_addresses() -> dict[str, Address]:
    """Returns the remote address of every TCP socket of this machine, by inode."""
    remotes = {}
    for row in Path("/proc/net/tcp").read_text(encoding="ascii").splitlines()[1:]:
        columns = row.split()
        address, port = columns[2].split(":")
        remotes[columns[9]] = socket.inet_ntoa(bytes.fromhex(address)[::-1]), int(port, 16)
    return remotes


def _sockets_of(pid: int) -> list[str]:
    inodes = []
    with contextlib.suppress(OSError):
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                target = os.readlink(entry)
                if target.startswith("socket:["):
                    inodes.append(target[8:-1])
    return inodes
