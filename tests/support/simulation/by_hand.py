"""Simulated agents with a hand-written configuration, and without the managed CA."""

import json
from typing import Any

from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def configure(machine: Machine, **settings: Any) -> Machine:
    """Changes these settings, adapts the address and the paths, and starts the agent."""
    path = machine.config / "agent.json"
    machine.config.mkdir(parents=True, exist_ok=True)
    config = json.loads(path.read_text()) if path.exists() else {"node_name": machine.name}
    config |= {"data_dir": str(machine.data), "bind_addr": machine.address}
    path.write_text(json.dumps(config | {"server": machine.is_server} | settings))
    machine.units["agent"] = ["agent", f"-config-dir={machine.config}"]
    machine.power_on()
    return machine


def add_cluster(federation: Federation, prefix: str, servers: int = 1) -> list[Machine]:
    """Returns the servers and then one client of a new cluster in dc1, all of them ready."""
    machines = [federation.machine("dc1", f"{prefix}{n + 1}", "server") for n in range(servers)]
    addresses = [machine.address for machine in machines]
    for machine in machines:
        configure(machine, bootstrap_expect=servers, retry_join=addresses)
    client = configure(federation.machine("dc1", f"{prefix}c", "client"), retry_join=addresses)
    federation.until(client.is_ready)
    federation.sleep(5)
    return [*machines, client]
