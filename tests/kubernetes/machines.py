"""The datacenter outside the cluster: one machine with a server, a mesh gateway and a service.

The machine's shell has the function `consul`, which runs either proconsul or Consul.
"""

import json
import re
import shlex
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from proconsul.dev import application
from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import Machine, only_gateways, some_machines
from tests.kubernetes.cluster import TIMEOUT_S, eventually
from tests.kubernetes.kube_api import Object
from tests.kubernetes.release import UPSTREAM
from tests.support import peers

_ENVOY_OPTIONS = "-ignore-envoy-compatibility -grpc-addr 127.0.0.1:8502 -- --concurrency 1"
_REPLICATION_RULES = """acl = "write"
operator = "write"
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "write" }
service_prefix "" { policy = "write", intentions = "read" }"""


@contextmanager
def isolated(directory: Path, count: int, program: str = "proconsul") -> Iterator[list[Machine]]:
    """Yields machines whose firewalls admit only the port of mesh gateways."""
    peers.namespaces()
    with some_machines(directory, range(1, count + 1), only_gateways()) as machines:
        for machine in machines:
            machine.types(
                f'PATH={Path(peers.envoy()).parent}:$PATH; consul() {{ {program} "$@"; }}'
            )
        yield machines


def succeeds(machine: Machine, command: str) -> str:
    """Repeats a command until it succeeds, and returns its output."""
    return eventually(lambda: machine.types(command, TIMEOUT_S))


def set_up(machine: Machine, datacenter: str, primary: Machine | None = None) -> None:
    """Runs `proconsul setup` for a new federation, or with an invitation of `primary`."""
    node = Node(machine, datacenter, f"machine{machine.number}", "server,gateway")
    options = ""
    if primary:
        output = succeeds(
            primary, f"proconsul federation invite -role server -role gateway {datacenter}"
        )
        options = "-join " + re.findall(r"proconsul1_\S+", output)[0]
    assert not node.set_up(options)
    token = (primary or machine).types("cat own/config/tokens/management")
    machine.types(f"export CONSUL_HTTP_TOKEN={token}")
    node.wait_until_ready()


def start_primary(machine: Machine) -> tuple[str, dict[str, str]]:
    """Starts dc1 by hand. Returns its management token, and the federation secret for the chart."""
    token = str(uuid.uuid4())
    gossip_key = succeeds(machine, "consul keygen")
    succeeds(machine, "consul tls ca create")
    tokens = {"initial_management": token, "agent": token}
    _start(machine, "dc1", token, tokens, {"primary_datacenter": "dc1", "encrypt": gossip_key})
    succeeds(machine, f"consul acl policy create -name replication -rules '{_REPLICATION_RULES}'")
    config = {"primary_datacenter": "dc1", "primary_gateways": [f"{machine.address}:8443"]}
    return token, {
        "caCert": (machine.directory / "consul-agent-ca.pem").read_text(),
        "caKey": (machine.directory / "consul-agent-ca-key.pem").read_text(),
        "gossipEncryptionKey": gossip_key,
        "replicationToken": _create_token(machine, "-policy-name replication"),
        "serverConfigJSON": json.dumps(config),
    }


def start_secondary(machine: Machine, token: str, secret: dict[str, str]) -> None:
    """Starts dc2 by hand, from the chart's federation secret."""
    (machine.directory / "consul-agent-ca.pem").write_text(secret["caCert"])
    (machine.directory / "consul-agent-ca-key.pem").write_text(secret["caKey"])
    tokens = dict.fromkeys(("agent", "replication"), secret["replicationToken"])
    config = json.loads(secret["serverConfigJSON"]) | {"encrypt": secret["gossipEncryptionKey"]}
    _start(machine, "dc2", token, tokens, config)


def start_billing(machine: Machine, cluster_datacenter: str) -> None:
    """Starts the service `billing`, whose upstream is `api` in the cluster."""
    upstream = {
        "destination_name": "api",
        "datacenter": cluster_datacenter,
        "local_bind_port": 5000,
    }
    connect = {"sidecar_service": {"proxy": {"upstreams": [upstream]}}}
    service = {"service": {"name": "billing", "port": 8080, "connect": connect}}
    (machine.directory / "billing.json").write_text(json.dumps(service))
    token = _create_token(machine, "-service-identity billing")
    machine.types(f"python {shlex.quote(application.__file__)} billing 127.0.0.1 8080 &")
    succeeds(machine, f"consul services register -token {token} billing.json")
    options = f"-sidecar-for billing -token {token} -admin-bind 127.0.0.1:19100"
    machine.types(f"consul connect envoy {options} {_ENVOY_OPTIONS} > sidecar.log 2>&1 &")


def call(machine: Machine, address: str = UPSTREAM) -> str:
    """Waits until a call succeeds, and returns the name of the service that responded."""
    return json.loads(succeeds(machine, f"curl -fsS -m 20 --noproxy '*' {address}"))["name"]


def _create_token(machine: Machine, options: str) -> str:
    return re.findall(r"SecretID: +(\S+)", succeeds(machine, f"consul acl token create {options}"))[
        0
    ]


def _start(machine: Machine, datacenter: str, token: str, tokens: Object, config: Object) -> None:
    succeeds(machine, f"consul tls cert create -server -dc {datacenter} -node machine")
    tls = {
        "ca_file": "consul-agent-ca.pem",
        "cert_file": f"{datacenter}-server-consul-0.pem",
        "key_file": f"{datacenter}-server-consul-0-key.pem",
        **dict.fromkeys(("verify_incoming", "verify_outgoing", "verify_server_hostname"), True),
    }
    config = config | {
        "datacenter": datacenter,
        "node_name": "machine",
        "bind_addr": machine.address,
        "disable_update_check": True,
        "ports": {"grpc": 8502, "grpc_tls": -1},
        "tls": {"internal_rpc": tls},
        "connect": {"enabled": True, "enable_mesh_gateway_wan_federation": True},
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "enable_token_replication": True,
            "tokens": tokens,
        },
    }
    (machine.directory / "agent.json").write_text(json.dumps(config))
    machine.types(
        "consul agent -server -bootstrap -data-dir data -config-file agent.json > agent.log 2>&1 &"
    )
    machine.types(f"export CONSUL_HTTP_TOKEN={token}")
    succeeds(machine, "consul acl token read -self")
    address = f"{machine.address}:8443"
    options = f"-gateway mesh -register -expose-servers -address {address} -wan-address {address}"
    gateway = f"consul connect envoy {options} {_ENVOY_OPTIONS}"
    machine.types(f"until {gateway}; do sleep 2; done > gateway.log 2>&1 &")
