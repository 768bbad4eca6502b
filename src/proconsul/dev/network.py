"""The interface between a world and its network. Namespaces and loopback addresses implement it."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from proconsul.dev.spec import DatacenterSpec, Host, HostRole, WorldSpec


@dataclass(frozen=True, slots=True)
class Evidence:
    """Observations about the isolation of servers in different datacenters."""

    isolated: bool
    lines: tuple[str, ...]
    """The counts and observations, as readable text."""


@dataclass(frozen=True, slots=True)
class HostPorts:
    """Addresses on which the programs of one host listen."""

    bind: str
    """The address to which agents bind RPC and gossip."""
    http: tuple[str, int]
    """The agent's HTTP address, as seen from the host itself."""
    grpc: tuple[str, int]
    envoy_admin: tuple[str, int]


class Network(Protocol):
    """Hosts with addresses, and ways to run programs on them and to reach these."""

    @property
    def kind(self) -> str:
        """A description in one line."""
        ...

    def build(self, hosts: Sequence[Host]) -> None:
        """Creates the network. Raises WorldError, after which `remove` still has to be called."""
        ...

    def remove(self) -> None:
        """Removes everything that was created. It never raises."""
        ...

    def plan(
        self, spec: WorldSpec, datacenter: DatacenterSpec, role: HostRole, number: int
    ) -> Host:
        """Returns a host with its addresses."""
        ...

    def add(self, host: Host) -> None:
        """Adds a host to a network that exists already."""
        ...

    def move(self, host: Host) -> None:
        """Gives the host another LAN address. Its programs must not be running."""
        ...

    def ports(self, host: Host) -> HostPorts: ...

    def command(self, host: Host, argv: Sequence[str]) -> list[str]:
        """Returns the command that runs `argv` on the host."""
        ...

    def connect(self, host: Host, address: tuple[str, int], timeout_s: float) -> socket.socket:
        """Opens a TCP connection from the host. Raises OSError."""
        ...

    def publish(self, host: Host) -> int:
        """Returns a port on this machine's 127.0.0.1 that leads to the agent's HTTP."""
        ...

    def watch(self, pids: dict[int, Host]) -> None:
        """Receives the processes of the servers after every change."""
        ...

    def evidence(self) -> Evidence:
        """Reports whether servers of different datacenters have tried to reach each other directly.

        Namespaces count every packet. `socket_observer` says what is seen on the loopback interface.
        """
        ...
