"""A simulated server that is configured by hand, and offers what a server of `setup` does not."""

import json
from typing import Any

from tests.support.certs import TestAuthority
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def start_plain_server(federation: Federation, **settings: Any) -> Machine:
    """Returns `p1`, which leads a cluster of its own. All its ports are open, without client certificates."""
    machine = federation.machine("dc1", "p1", "other")
    machine.config.mkdir(parents=True)
    files = TestAuthority(machine.directory).server("p1", "dc1")
    config = {
        "node_name": "p1",
        "server": True,
        "bootstrap": True,
        "data_dir": str(machine.data),
        "bind_addr": machine.address,
        "client_addr": "0.0.0.0",
        "ports": {"https": 8501, "grpc": 8502, "grpc_tls": 8503},
        "ca_file": files.ca,
        "cert_file": files.certificate,
        "key_file": files.key,
        "verify_incoming": False,
        "connect": {"enabled": True},
        "peering": {"enabled": True},
        "auto_encrypt": {"allow_tls": True},
    }
    (machine.config / "agent.json").write_text(json.dumps(config | settings))
    machine.units["agent"] = ["agent", f"-config-dir={machine.config}"]
    federation.lan_ports.add(8503)
    machine.power_on()
    federation.until(lambda: machine.get("/v1/connect/ca/roots", "")["Roots"])
    return machine
