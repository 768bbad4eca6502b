"""A world on the loopback interface, for machines without root. Each host has an address 127.D.H.1.

Nothing isolates the servers. So they advertise to other datacenters an address on which they do not listen,
127.D.H.2, and direct attempts fail. The gateways listen on theirs. An observer records those attempts.
"""

import socket
from collections.abc import Sequence

from proconsul.dev.network import Evidence, HostPorts
from proconsul.dev.ports import free_port
from proconsul.dev.socket_observer import SAMPLE_S, SocketObserver
from proconsul.dev.spec import (
    ENVOY_ADMIN_PORT,
    GRPC_PORT,
    DatacenterSpec,
    Host,
    HostRole,
    WorldError,
    WorldSpec,
    node_name,
)
from proconsul.runtime import portable

_LOCK_PORT = 8499


class LoopbackNetwork:
    """A network with one server per datacenter. Several can exist together, each in its own 127.D.*.*."""

    def __init__(self) -> None:
        self._hosts: list[Host] = []
        self._lock: socket.socket | None = None
        self._base = 0
        self._http: dict[str, int] = {}
        self._observer = SocketObserver(self._hosts)

    @property
    def kind(self) -> str:
        return (
            f"loopback addresses 127.{self._base + 1}.*.*, one per host. Nothing isolates the hosts,"
            " so direct connections are searched for among the servers' sockets"
        )

    def plan(
        self, spec: WorldSpec, datacenter: DatacenterSpec, role: HostRole, number: int
    ) -> Host:
        if datacenter.servers != 1:
            raise WorldError(
                "with loopback addresses a datacenter has one server: three need -netns (as root)"
            )
        if self._lock is None:
            self._base, self._lock = _reserve()
        dc_number = spec.datacenters.index(datacenter) + 1
        if datacenter.routed or role is HostRole.CLIENT:
            raise WorldError("with loopback addresses there are only servers and gateways")
        second = (1 if role is HostRole.SERVER else 10) + number
        prefix = f"127.{self._base + dc_number}.{second}"
        name = node_name(spec, datacenter, role, number)
        addresses = f"{prefix}.1", f"{prefix}.2"
        return Host(name, role, datacenter, dc_number, number, *addresses, datacenter.software)

    def build(self, hosts: Sequence[Host]) -> None:
        self._hosts.extend(hosts)
        self._observer.start()

    def add(self, host: Host) -> None:
        self._hosts.append(host)

    def move(self, host: Host) -> None:
        raise WorldError(f"{host.name} cannot move: that needs namespaces")

    def remove(self) -> None:
        self._observer.stop()
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def ports(self, host: Host) -> HostPorts:
        return HostPorts(
            host.lan,
            ("127.0.0.1", self.publish(host)),
            (host.lan, GRPC_PORT),
            (host.lan, ENVOY_ADMIN_PORT),
        )

    def command(self, host: Host, argv: Sequence[str]) -> list[str]:
        del host
        return list(argv)

    def connect(self, host: Host, address: tuple[str, int], timeout_s: float) -> socket.socket:
        del host
        return socket.create_connection(address, timeout_s)

    def publish(self, host: Host) -> int:
        """Returns the port of the agent's HTTP, since agents listen on 127.0.0.1 themselves."""
        if host.label not in self._http:
            self._http[host.label] = free_port()
        return self._http[host.label]

    def watch(self, pids: dict[int, Host]) -> None:
        self._observer.servers = pids

    def evidence(self) -> Evidence:
        seen = self._observer.observe()
        lines = [
            f"at socket level: {len(seen.to_gateways)} connections from servers to gateways,"
            f" {len(seen.direct)} directly to servers of others",
            *sorted(seen.direct),
            "Every connection and datagram to a server's WAN ports counts. For other addresses,",
            f"the servers' TCP sockets are sampled every {SAMPLE_S * 1000:.0f} ms.",
        ]
        is_blind = not seen.to_gateways and any(not host.is_primary for host in self._hosts)
        if is_blind:
            lines.append("This proves nothing, because no connection to a gateway was seen either.")
        return Evidence(not seen.direct and not is_blind, tuple(lines))


def _reserve() -> tuple[int, socket.socket]:
    """Returns the first free number for D, and the socket that reserves it."""
    if not portable.IS_LINUX:
        raise WorldError("a world needs Linux, where all of 127.0.0.0/8 is local")
    for base in range(20, 250, 10):
        try:
            return base, socket.create_server((f"127.{base}.255.1", _LOCK_PORT))
        except OSError:
            continue
    raise WorldError("no free block of loopback addresses")
