"""One datacenter of servers in namespaces, with this program or Consul, and faults for them.

    with running_world(quorum_spec(3)) as world:
        faults = Faults(world)
        faults.inject(Fault.PAUSE, world.servers()[0])
        faults.heal()

Every server keeps its data on disk. Its HTTP API is on its own loopback interface, so requests from the same
host still reach it while its network is cut.
"""

import signal
from enum import Enum

from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import DatacenterSpec, Host, Software, WorldError, WorldSpec
from proconsul.dev.world import World

ELECTION_TIMEOUT_S = 1.0
"""The election timeout of the servers of `quorum_spec`, whose `raft_multiplier` is 1."""


class Fault(Enum):
    """A fault of a server. `heal` removes it."""

    KILL = "kill -9"
    PAUSE = "SIGSTOP"
    CUT = "cut off"
    CUT_IN = "cut off inwards"
    """The others hear the server, but it hears nothing."""
    CUT_OUT = "cut off outwards"
    """The server hears the others, but they do not hear it."""


_DIRECTIONS = {Fault.CUT: ("in", "out"), Fault.CUT_IN: ("in",), Fault.CUT_OUT: ("out",)}


def quorum_spec(
    servers: int, software: Software = Software.PROCONSUL, clients: int = 0
) -> WorldSpec:
    """Returns one datacenter with these numbers of servers and client agents, and without gateways."""
    return WorldSpec((DatacenterSpec("dc1", servers, 0, software, clients),), log_level="INFO")


class Faults:
    """Injects at most one fault per server into a world of namespaces. Only one thread may use it."""

    def __init__(self, world: World) -> None:
        if not isinstance(world.network, NetnsNetwork):
            raise WorldError("faults need network namespaces")
        self._world = world
        self._network = world.network
        self._present: dict[str, tuple[Fault, Host]] = {}

    def inject(self, fault: Fault, host: Host) -> None:
        """Injects a fault, and returns when it is effective. Raises WorldError."""
        if host.label in self._present:
            raise WorldError(f"{host.name} has not been healed yet")
        self._present[host.label] = fault, host
        agent = self._world.agent(host)
        if fault is Fault.KILL:
            agent.kill()
        elif fault is Fault.PAUSE:
            agent.signal(signal.SIGSTOP)
        for direction in _DIRECTIONS.get(fault, ()):
            self._network.cut(host, direction, on=True)

    def heal(self) -> None:
        """Removes every fault. Killed servers are started again."""
        while self._present:
            _, (fault, host) = self._present.popitem()
            self._undo(fault, host)

    def _undo(self, fault: Fault, host: Host) -> None:
        if fault is Fault.KILL:
            self._world.start_agent(host)
        elif fault is Fault.PAUSE:
            self._world.agent(host).signal(signal.SIGCONT)
        for direction in _DIRECTIONS.get(fault, ()):
            self._network.cut(host, direction, on=False)
