"""Runs a world during a test, and reports its logs. Users import its public names from `worlds.py`."""

import contextlib
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager

from proconsul.dev import netns, proof
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.network import Network
from proconsul.dev.programs import Programs
from proconsul.dev.spec import (
    Software,
    WorldError,
    WorldSpec,
)
from proconsul.dev.world import World
from proconsul.testing import binaries

READY_S = 60.0

_FAULTS = re.compile(
    r"Traceback \(most recent|Exception in callback|was never retrieved"
    r"|\('[0-9a-f.:]+', \d+\)"  # an address that nobody wrote as host:port
)

type Worlds = Callable[..., AbstractContextManager[World]]
"""The type of the fixture `worlds`, which is called like `running_world`."""


@contextlib.contextmanager
def running_world(
    spec: WorldSpec, network: Network | None = None, *, ready_s: float = READY_S
) -> Iterator[World]:
    """Starts a world whose agents all answer and reach every datacenter, and removes it after the block.

    Each host has its own network namespace, or without root a loopback address. Raises WorldError if the
    agents are not ready within `ready_s` seconds. With 0 the world is returned immediately, while they start.
    If the block fails, the last lines of the agents' logs are written to standard error.
    """
    if network is None:
        network = _default_network()
    used = {d.software for d in spec.datacenters}
    # A host may become a current Consul later, even if no datacenter starts with it.
    current = Software.CURRENT_CONSUL in used or shutil.which(
        os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN", "")
    )
    gateways = any(d.gateways for d in spec.datacenters)
    programs = Programs(
        consul=binaries.consul() if Software.CONSUL in used else "",
        current_consul=binaries.current_consul() if current else "",
        envoy=binaries.envoy() if gateways else "",
    )
    with World(spec, network, programs) as world:
        try:
            world.start()
            if ready_s:
                proof.ready(world, ready_s)
            yield world
        except Exception:
            show_logs(world)
            raise
        faults = list(internal_faults(world))
        assert not faults, "faults of ours in the agents' logs:\n" + "\n".join(faults)


def internal_faults(world: World) -> Iterator[str]:
    """Yields lines of the logs that only an error of the program itself can cause."""
    for process in world.processes():
        if not process.running and not process.log.exists():
            continue
        for line in process.log.read_text(errors="replace").splitlines():
            if _FAULTS.search(line):
                yield f"{process.name}: {line}"


def show_logs(world: World, lines: int = 40) -> None:
    """Writes the last lines of all logs to standard error."""
    for process in world.processes():
        state = "runs" if process.running else "has ended"
        sys.stderr.write(f"\n--- {process.name} ({state}): {process.log}\n{process.tail(lines)}\n")
    with contextlib.suppress(Exception):
        sys.stderr.write("\n".join(world.network.evidence().lines) + "\n")


def log_sections(fixtures: Iterable[object]) -> Iterator[tuple[str, str]]:
    """Yields a title and the logs of each world that a fixture is, or has as its `world` or `worlds`."""
    for value in fixtures:
        several = getattr(value, "worlds", None)
        single = getattr(value, "world", value)
        for world in several.values() if isinstance(several, dict) else [single]:
            if isinstance(world, World):
                yield (
                    "the world's logs",
                    "\n".join(f"--- {p.name}\n{p.tail(40)}" for p in world.processes()),
                )


def _default_network() -> Network:
    try:
        netns.check_available()
    except WorldError:
        return LoopbackNetwork()
    return NetnsNetwork()
