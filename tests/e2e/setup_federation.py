"""Two datacenters that `proconsul setup -dir` has made, with real agents and Envoys in namespaces."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.bare_machines import SLOW_S, STAND_INS
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support import peers

HEAL_S = 120.0
CALL = "curl -fsS -m 10 localhost:5000"
GET = "curl -sS -m 10 -H X-Consul-Token:$CONSUL_HTTP_TOKEN localhost:8500/v1"
WITH_BUILD = 'proconsul() { PYTHONPATH=$BUILD python -m proconsul "$@"; }'
_STARTS = {
    "api": """echo 'service { name = "api", port = 8080, connect { sidecar_service {} } }' > api.hcl
mkdir www && echo "hello from dc2" > www/index.html
python3 -m http.server -p HTTP/1.1 -b 127.0.0.1 -d www 8080 > api.log 2>&1 &""",
    "web": """echo 'service { name = "web", port = 8081, connect { sidecar_service { proxy {
  upstreams = [{ destination_name = "api", datacenter = "dc2", local_bind_port = 5000 }]
} } } }' > web.hcl""",
}


class Node:
    """A machine whose variable `BUILD` may name the source of another build."""

    def __init__(self, shell: Machine, datacenter: str, name: str, roles: str) -> None:
        self.shell = shell
        self.datacenter = datacenter
        self.name = name
        self.roles = roles
        self.commands: dict[str, str] = {}

    def run(self, command: str) -> str:
        return self.shell.types(command, SLOW_S)

    def until(self, command: str, wanted: str = "") -> str:
        """Repeats a command until it succeeds and prints `wanted`."""
        return until_seen(
            self.shell, f"{command} && echo done || sleep 1", f"{wanted}.*done$", HEAL_S
        )

    def set_up(self, options: str = "") -> str:
        """Runs `setup`, and starts what it prints. Returns the error, or "" on success."""
        output, status = self.shell.tries(
            f"proconsul setup -dir own -datacenter {self.datacenter} -node {self.name}"
            f" -role {self.roles} -address {self.shell.address} {options}",
            SLOW_S,
        )
        if status:
            return output
        self.commands = dict(re.findall(r"(?m)^ +\S+ (agent|connect) (.*)", output))
        self.start(*self.commands)
        return ""

    def start(self, *units: str) -> None:
        """The units are `agent` and `connect`. Like systemd, the shell restarts them."""
        for unit in units or self.commands:
            notify = "NOTIFY_SOCKET=/dev/null" if unit == "agent" else ""
            command = f"until {notify} proconsul {unit} {self.commands[unit]}; do sleep 2; done"
            self.run(f"(unset CONSUL_HTTP_TOKEN; {command}) >> {unit}.log 2>&1 & {unit}=$!; disown")

    def start_sidecar(self) -> None:
        """Starts the unit `sidecar` for the service of `SetupFederation.start_service`."""
        command = "CONSUL_HTTP_TOKEN=$SERVICE_TOKEN proconsul connect envoy -sidecar-for $SERVICE"
        self.run(f"({command}) >> sidecar.log 2>&1 & sidecar=$!; disown")

    def add_service(self, arguments: str) -> None:
        """Runs `services add`, and starts the sidecar that it prints."""
        output = self.until(f"proconsul services add -dir own {arguments}")
        (command,) = re.findall(r"connect (envoy .*)", output)
        self.commands[arguments] = command
        self.run(f"(unset CONSUL_HTTP_TOKEN; proconsul connect {command} >> sidecars.log 2>&1 &)")

    def stop(self, *units: str, signal: str = "KILL") -> None:
        for unit in units or self.commands:
            self.run(
                f"kill -{signal} -- -${unit}; while pgrep -g ${unit} -r RSD; do sleep 0.1; done"
            )

    def wait_until_ready(self) -> None:
        check = "service:mesh-gateway" if "gateway" in self.roles else "serfHealth"
        self.until(f"{GET}/health/node/{self.name}", f'"{check}"[^}}]*"passing"')


class SetupFederation:
    """`web` on the last machine of dc1 calls `api` on the last one of dc2."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.first = nodes[0]
        self.web, self.api = ([n for n in nodes if n.datacenter == dc][-1] for dc in ("dc1", "dc2"))

    def invite(self, node: Node) -> str:
        """Returns the option with which the node joins."""
        roles = "".join(f"-role {role} " for role in node.roles.split(","))
        output = self.first.until(f"proconsul federation invite {roles}{node.datacenter}")
        return "-join " + re.findall(r"proconsul1_\S+", output)[0]

    def build(self) -> None:
        for node in self.nodes:
            assert not node.set_up("" if node is self.first else self.invite(node))
            node.run(
                f"export CONSUL_HTTP_TOKEN={self.first.run('cat own/config/tokens/management')}"
            )
            node.wait_until_ready()
        self.first.run("rm own/config/first-start.hcl")
        self.first.run("proconsul intention create web api")
        self.start_service(self.api, "api")
        self.start_service(self.web, "web")
        self.web.until(CALL, "hello from dc2")

    def start_service(self, node: Node, service: str) -> None:
        """Starts `web` or `api` with its sidecar by hand."""
        # A local token outlasts a confinement.
        created = node.until(f"proconsul acl token create -local -service-identity {service}")
        (token,) = re.findall(r"SecretID: +(\S+)", created)
        node.until(f"proconsul acl token read -self -token {token}")
        node.run(
            f"SERVICE={service} SERVICE_TOKEN={token}; (CONSUL_HTTP_TOKEN={token}\n"
            f"{_STARTS[service]}\nproconsul services register {service}.hcl\n)"
        )
        node.start_sidecar()
        node.until(f"{GET}/health/connect/{service}?passing", f'"{node.name}"')

    def assert_whole(self) -> None:
        """All machines work with their own tokens, and a new denial and a new permission take effect."""
        for node in self.nodes:
            node.wait_until_ready()
            for other in (self.web, self.api):
                name = f"{other.name}.node.{other.datacenter}.consul"
                node.until(
                    f"python {STAND_INS}/dig @127.0.0.1 -p 8600 +short {name}", other.shell.address
                )
        self.web.until(CALL, "hello from dc2")
        self.first.until("proconsul intention create -replace -deny web api")
        self.web.until(f"! {CALL}")
        self.first.run("proconsul intention create -replace web api")
        self.web.until(CALL, "hello from dc2")
        for node in self.nodes:
            if "server" in node.roles:
                node.until("proconsul federation status")


@contextmanager
def setup_federation(
    directory: Path, dc1: dict[str, str], dc2: dict[str, str], build: Path | str = ""
) -> Iterator[SetupFederation]:
    """The dictionaries have the roles by name, in the order of the setup."""
    peers.namespaces()
    rows = [("dc1", *row) for row in dc1.items()] + [("dc2", *row) for row in dc2.items()]
    numbers = range(1, len(rows) + 1)
    rules = only_gateways(numbers[: len(dc1)], numbers[len(dc1) :])
    with some_machines(directory, numbers, rules) as shells:
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH BUILD={build}; {WITH_BUILD}")
        federation = SetupFederation(
            [Node(shell, *row) for shell, row in zip(shells, rows, strict=True)]
        )
        federation.build()
        yield federation
