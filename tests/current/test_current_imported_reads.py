"""Reads of a peer's rows, through agents of both programs, from servers of both programs.

Both servers import the same services from a third cluster, which runs Consul.
"""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

import dnslib
import pytest

from tests.current.roles_support import PROGRAMS, READ_CATALOG, command_of, fixed_id
from tests.current.test_current_clients import comparable
from tests.interop.acl_support import acl_ready, acls, call, call_json
from tests.interop.agent_support import STEADY, AgentProcess, Agents, current, ready, until
from tests.support.trees import differences

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(400),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

MESH = {"enabled": True}
RULES = {
    "all": READ_CATALOG + 'query_prefix "" { policy = "read" }',
    "service": 'service "other" { policy = "write" }',
    "namesake": 'service_prefix "db" { policy = "read" } node_prefix "n" { policy = "read" }',
}
QUERIES = {
    "direct": {"Service": "db", "Peer": "east"},
    "failover": {"Service": "far", "Failover": {"Targets": [{"Peer": "west"}, {"Peer": "east"}]}},
}
READS = (
    "health/service/db?peer=east", "health/service/DB?peer=EAST&stale", "health/service/db?peer=east&cached",
    "health/service/db?peer=east&passing", "health/service/db?peer=east&tag=v1",
    "health/service/db?peer=east&index=1&wait=10ms", "health/service/db?peer=east&filter=Node.PeerName==east",
    "health/service/db?peer=west", "health/service/db", "health/service/far", "health/connect/db?peer=east",
    "internal/ui/node/n1?peer=east", "query/direct/execute?limit=5", "query/failover/execute",
)  # fmt: skip
NAMES = (
    "db.service.east.peer", "v1.db.service.east.peer", "_db._tcp.service.east.peer", "far.service.east.peer",
    "db.service", "db.service.west.peer", "db.service.east.peer.dc1.dc", "n1.node.east.peer", "n1.node",
    "n2.node.west.peer",
)  # fmt: skip
VIRTUAL = ("db.virtual.east.peer", "db.virtual.east")


def register(
    server: AgentProcess, node: int, name: str, status: str = "passing", **fields: Any
) -> None:
    body = {
        "Node": f"n{node}",
        "Address": f"10.0.0.{node}",
        "Service": {"Service": name, "Port": 80, **fields},
        "Check": {"Name": name, "ServiceID": name, "Status": status},
    }
    call_json(server, "PUT", "/v1/catalog/register", body)


class Importers:
    """`agents` has the server and the clients of both importers, as "<server>/<agent>"."""

    def __init__(self, group: Agents) -> None:
        common: dict[str, Any] = {"disable_update_check": True, "performance": STEADY}
        self.east = ready(group.server(current(), "east", datacenter="far", connect=MESH, **common))
        self._export()
        common |= acls() | {"ports": {"dns": 8600}}
        common["acl"]["tokens"]["default"] = fixed_id("all")
        servers = [
            group.server(command_of(name), name, connect=MESH, **common) for name in PROGRAMS
        ]
        self.theirs = servers[0]
        self.agents: dict[str, AgentProcess] = {}
        for server in map(acl_ready, servers):
            self._import(server)
            self.agents[f"{server.name}/server"] = server
            for name in PROGRAMS:
                client = group.client(
                    command_of(name), f"{name}-at-{server.name}", server, **common
                )
                self.agents[f"{server.name}/{name}"] = client
        for agent in self.agents.values():
            for path in ("service/db", "service/far", "connect/db"):
                until(partial(agent.get, f"/v1/health/{path}?peer=east"))

    def _export(self) -> None:
        register(self.east, 1, "db", Tags=["v1"])
        register(self.east, 2, "db", "critical")
        register(self.east, 2, "far", Address="10.9.9.9")
        register(
            self.east, 1, "proxy", Kind="connect-proxy", Proxy={"DestinationServiceName": "db"}
        )
        wan = {"wan": {"Address": "192.0.2.3", "Port": 8443}}
        register(self.east, 3, "gateway", Kind="mesh-gateway", TaggedAddresses=wan)
        consumers = [{"Peer": name} for name in PROGRAMS]
        services = [{"Name": name, "Consumers": consumers} for name in ("db", "far", "new")]
        self.east.put(
            "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": services}
        )

    def _import(self, server: AgentProcess) -> None:
        for name, rules in RULES.items():
            call_json(server, "PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
            token = {"SecretID": fixed_id(name), "Policies": [{"Name": name}]}
            call_json(server, "PUT", "/v1/acl/token", token)
        for name, service in QUERIES.items():
            call_json(server, "POST", "/v1/query", {"Name": name, "Service": service})
        register(server, 1, "db", Address="10.8.8.8")
        invitation = until(
            lambda: call_json(self.east, "POST", "/v1/peering/token", {"PeerName": server.name})
        )
        body = {"PeerName": "east", **invitation}
        until(lambda: call(server, "POST", "/v1/peering/establish", body)[0] == 200)

    def disagreements(self, read: Any) -> list[str]:
        """Compares what each agent reads with what Consul's server does."""
        expected = read(self.theirs)
        return [
            line
            for name, agent in self.agents.items()
            for line in differences(read(agent), expected, f"{name} ")
        ]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Importers]:
    with closing(Agents(tmp_path_factory.mktemp("imported"))) as group:
        yield Importers(group)
        assert not [agent.name for agent in group.all if "Traceback" in agent.log()]


def normalised(tree: Any) -> Any:
    """The names of exported services contain the exporter's name for each importer."""
    return comparable(
        json.loads(json.dumps(tree).replace(".proconsul.external", ".consul.external"))
    )


def resolve(agent: AgentProcess, name: str, type_: str) -> list[Any]:
    question = dnslib.DNSRecord.question(f"{name}.consul", type_)
    response = dnslib.DNSRecord.parse(question.send(agent.address, 8600, timeout=30))
    return [response.header.rcode, sorted(map(str, response.rr + response.ar))]


@pytest.mark.parametrize("token", RULES)
def test_http_has_the_same_rows(world: Importers, token: str) -> None:
    def get(agent: AgentProcess, path: str) -> Any:
        status, _, text = call(agent, "GET", f"/v1/{path}", None, fixed_id(token))
        tree = normalised(json.loads(text)) if status == 200 else None
        return (
            [tree[key] for key in sorted(tree) if key != "lastcontact"]
            if isinstance(tree, dict)
            else tree or None
        )

    assert not world.disagreements(lambda agent: {path: get(agent, path) for path in READS})


def test_the_overviews_have_the_same_imported_rows(world: Importers) -> None:
    def imported(agent: AgentProcess, path: str, name: str) -> list[list[str]]:
        rows = agent.get(f"/v1/internal/ui/{path}")
        return sorted([row["PeerName"], row[name]] for row in rows if row.get("PeerName"))

    paths = {"nodes": "Node", "services": "Name", "services?peer=east": "Name"}
    assert len(imported(world.theirs, "nodes", "Node")) == 3
    assert not world.disagreements(lambda agent: [imported(agent, *pair) for pair in paths.items()])


def test_our_agent_reads_the_whole_catalog_of_a_peer_from_both_servers(world: Importers) -> None:
    """Consul's agents ignore `?peer` on these routes, but its servers obey the field."""
    paths = "catalog/nodes catalog/service/db catalog/connect/db catalog/node/n1 catalog/node-services/n1"
    for path in f"{paths} health/node/n1 health/checks/db health/state/any".split():
        theirs, ours = (
            world.agents[f"{name}/proconsul"].get(f"/v1/{path}?peer=east") for name in PROGRAMS
        )
        assert normalised(ours) == normalised(theirs), path
        assert '"PeerName": "east"' in json.dumps(ours), path


def test_dns_has_the_same_answers(world: Importers) -> None:
    questions = [(name, type_) for name in NAMES for type_ in ("A", "SRV")] + [
        (name, "A") for name in VIRTUAL
    ]
    assert "10.0.0.1" in str(resolve(world.theirs, "db.service.east.peer", "A"))
    assert "240.0.0." in str(resolve(world.theirs, "db.virtual.east", "A"))
    assert not world.disagreements(lambda agent: {str(q): resolve(agent, *q) for q in questions})


def test_the_watches_of_all_agents_see_a_new_imported_service(world: Importers) -> None:
    path = "/v1/health/service/new?peer=east"

    def follow(agent: AgentProcess, index: int) -> str:
        while True:
            _, headers, body = agent.request("GET", f"{path}&index={index}&wait=30s")
            if rows := json.loads(body):
                return (
                    f"{rows[0]['Service']['PeerName']} by {headers.get('X-Consul-Query-Backend')}"
                )
            index = int(headers["X-Consul-Index"])

    with ThreadPoolExecutor(len(world.agents)) as pool:
        watches = {
            name: pool.submit(follow, agent, agent.index(path))
            for name, agent in world.agents.items()
        }
        register(world.east, 4, "new")
        found = {name: watch.result(60) for name, watch in watches.items()}
    assert all(outcome.startswith("east") for outcome in found.values())
    assert found["proconsul/consul"] == "east by streaming"
