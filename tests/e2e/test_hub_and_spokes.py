"""A hub and three spokes, built by invitations. Firewalls drop and count all packets between spokes."""

import itertools
import json
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from proconsul.dev import application
from tests.e2e.setup_federation import GET, Node
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1500), pytest.mark.nightly]

CALM_S = 600.0
STATUS = "proconsul federation status"
SPOKES = ("dc2", "dc3", "dc4")
BOTH = "server,gateway"


class Star:
    """The machines, of which the first is the primary's server."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.first = nodes[0]
        self.last = {node.datacenter: node for node in nodes}
        self.servers = [node for node in nodes if "server" in node.roles]

    def enrol(self, node: Node, options: str = "") -> None:
        join = ""
        if node is not self.first:
            roles = "".join(f"-role {role} " for role in node.roles.split(","))
            output = self.first.until(
                f"proconsul federation invite {options} {roles}{node.datacenter}"
            )
            join = "-join " + re.findall(r"proconsul1_\S+", output)[0]
        assert not node.set_up(join)
        node.run(f"export CONSUL_HTTP_TOKEN={self.first.run('cat own/config/tokens/management')}")
        node.wait_until_ready()

    def start_services(self, *datacenters: str) -> None:
        """Each gets a service with its own name, and waits until that reaches the others."""
        upstreams = [
            {"destination_name": name, "datacenter": name, "local_bind_port": _port(name)}
            for name in datacenters
        ]
        connect = {"sidecar_service": {"proxy": {"upstreams": upstreams}}}
        for name in datacenters:
            node = self.last[name]
            service = {"name": name, "port": 8080, "connect": connect}
            created = self.first.run(f"proconsul acl token create -service-identity {name}")
            (token,) = re.findall(r"SecretID: +(\S+)", created)
            node.until(f"proconsul acl token read -self -token {token}")
            (node.shell.directory / "service.json").write_text(json.dumps({"service": service}))
            node.run(
                f"(CONSUL_HTTP_TOKEN={token}; proconsul services register service.json\n"
                f"python -IS {application.__file__} {name} 127.0.0.1 8080 > service.log 2>&1 &\n"
                f"proconsul connect envoy -sidecar-for {name} > sidecar.log 2>&1 &\n)"
            )
            node.run(f"proconsul kv put owner {name}")
        for here, there in itertools.permutations(datacenters, 2):
            self.first.run(f"proconsul intention create {here} {there}")
            self.last[here].until(_call(there), there)

    def assert_calm(self, *datacenters: str) -> None:
        """Only a report whose probes a busy machine has made late is repeated."""
        for here, there in itertools.permutations(datacenters, 2):
            assert json.loads(self.last[here].run(_call(there)))["name"] == there
            assert self.last[here].run(f"{GET}/kv/owner'?raw&dc={there}'") == there
        for server in self.servers:
            status, exit_status = server.shell.tries(STATUS)
            if exit_status and "no answer in time" in status:
                status = server.until(STATUS)
            else:
                assert not exit_status, status
            assert "WARNING" not in status, status

    def wait_until_green(self) -> None:
        for server in self.servers:
            print(server.until(STATUS))

    def assert_only_the_hub_was_dialled(self) -> None:
        for node in self.nodes:
            decoy = "OUTPUT -d 127.0.0.99 -j DROP"
            node.run(f"iptables -A {decoy}; (echo >/dev/udp/127.0.0.99/9) || true")
            counted = re.findall(r"\[[1-9].* -A OUTPUT (.*) -j", node.run("iptables-save -c"))
            node.run(f"iptables -D {decoy}")
            assert counted == ["-d 127.0.0.99/32"], node.name


def _port(datacenter: str) -> int:
    return 5000 + int(datacenter[-1])


def _call(datacenter: str) -> str:
    return f"curl -sS -m 10 localhost:{_port(datacenter)}"


@contextmanager
def _star(directory: Path, hub: str, *machines: tuple[str, str]) -> Iterator[Star]:
    """Each machine is a datacenter and roles. None is set up yet."""
    peers.namespaces()
    homes = {number: name for number, (name, _) in enumerate(machines, 1)}
    groups = ([n for n in homes if homes[n] == name] for name in {*homes.values()})
    with some_machines(directory, homes, only_gateways(*groups)) as shells:
        for shell, other in itertools.permutations(shells, 2):
            if len({homes[shell.number], homes[other.number], hub}) == 3:
                shell.types(f"iptables -A OUTPUT -d {other.address} -j DROP")
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        rows = zip(shells, machines, strict=True)
        yield Star([Node(shell, name, f"m{shell.number}", roles) for shell, (name, roles) in rows])


def test_three_spokes_work_together_through_their_hub(tmp_path: Path) -> None:
    machines = [(name, BOTH) for name in ("dc1", *SPOKES)]
    with _star(tmp_path, "dc1", *machines, ("dc2", "client")) as star:
        star.enrol(star.first)
        star.first.until("proconsul federation relays dc1")
        for node in star.nodes[1:]:
            star.enrol(node, "-spoke" if node in star.servers else "")
        star.start_services(*SPOKES)
        _a_client_streams_from_another_spoke(star)
        _no_server_fails_and_the_status_stays_green(star)
        star.first.run("proconsul intention create -replace -deny dc2 dc3")
        star.last["dc2"].until(f"! {_call('dc3')}")
        star.last["dc4"].run(_call("dc3"))
        star.assert_only_the_hub_was_dialled()
        _a_removed_spoke_reaches_nobody(star)


def _a_client_streams_from_another_spoke(star: Star) -> None:
    client = star.last["dc2"]
    query = f"{GET}/health/service/news'?dc=dc3&cached' -i"
    client.until(query, r"Query-Backend: streaming.*\[\]")
    star.last["dc3"].run("proconsul services register -name news")
    client.until(query, 'Query-Backend: streaming.*"news"')


def _no_server_fails_and_the_status_stays_green(star: Star) -> None:
    star.wait_until_green()
    end = time.monotonic() + CALM_S
    rounds = 0
    while time.monotonic() < end:
        star.assert_calm(*SPOKES)
        rounds += 1
        time.sleep(10)
    print(f"[measured] {rounds} rounds of calls, reads and reports in {CALM_S:g} s")
    for server in star.servers:
        log = (server.shell.directory / "agent.log").read_text()
        assert "serf.wan: member-join" in log
        assert not re.findall(r".*(?:member-failed|Traceback).*", log), server.name


def _a_removed_spoke_reaches_nobody(star: Star) -> None:
    """Its agent is frozen, so its Envoys keep their certificates and their route through the hub."""
    removed = star.last["dc4"]
    removed.run("kill -STOP -- -$agent")
    removed.run(_call("dc3"))
    star.first.run("proconsul federation remove dc4")
    for name in ("dc2", "dc3"):
        removed.until(f"! {_call(name)}")
    removed.run("kill -CONT -- -$agent")
    for name in ("dc1", "dc2", "dc3"):
        removed.run(f"! {GET}/status/leader?dc={name} -f")
    star.last["dc3"].run(_call("dc2"))
    assert "Spokes: dc2, dc3" in star.first.run("proconsul federation relays").splitlines()


def test_a_spoke_enrols_through_a_relay_that_is_not_the_primary(tmp_path: Path) -> None:
    machines = [("dc1", BOTH), ("dc2", BOTH), ("dc3", "server"), ("dc3", "gateway")]
    with _star(tmp_path, "dc2", *machines) as star:
        primary, relay, server, gateway = star.nodes
        star.enrol(primary)
        star.enrol(relay)
        primary.until("proconsul federation relays dc2")
        star.enrol(server, "-spoke")
        star.enrol(gateway)
        star.start_services("dc1", "dc3")
        star.wait_until_green()
        star.assert_calm("dc1", "dc3")
        for node in (server, gateway):
            node.stop()
        for node in (server, gateway):
            node.start()
        primary.until(_call("dc3"), "dc3")
        star.wait_until_green()
        star.assert_only_the_hub_was_dialled()
