"""What Consul accepts within its own size limits, we accept: long lists, long names and long filters.

The requests go through client agents, so that the limits of both HTTP and RPC apply.
"""

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote_plus

import pytest

from tests.interop.acl_support import acl_ready, acls, call
from tests.interop.agent_support import OURS, THEIRS, AgentProcess, Agents, needs_consul, until

pytestmark = [*needs_consul, pytest.mark.nightly]

type Request = tuple[str, str, Any]
LONG = "x" * 10_000
READ = {"policy": "read"}


def names(count: int) -> list[str]:
    return [f"name-{number}" for number in range(count)]


def put(path: str, **body: Any) -> Request:
    return "PUT", f"/v1/{path}", body


def get(path: str) -> Request:
    return "GET", f"/v1/{path}", None


def node(name: str, **fields: Any) -> list[Request]:
    return [
        put("catalog/register", Node=name, Address="10.0.0.1", **fields),
        get(f"health/node/{name}"),
    ]


def service(name: str, **fields: Any) -> list[Request]:
    return [
        *node("host", Service={"Service": name, "Port": 1, **fields}),
        get(f"health/service/{name}"),
    ]


def proxy(name: str, **fields: Any) -> list[Request]:
    return service(name, Kind="connect-proxy", Proxy={"DestinationServiceName": "web", **fields})


def entry(kind: str, name: str, **fields: Any) -> list[Request]:
    return [
        put("config", Kind=kind, Name=name, **fields),
        get(f"config/{kind}/{name}"),
        get(f"discovery-chain/{name}"),
    ]


def policy(name: str, rules: str) -> list[Request]:
    return [put("acl/policy", Name=name, Rules=rules)]


def query(name: str, **fields: Any) -> list[Request]:
    return [
        ("POST", "/v1/query", {"Name": name, "Service": {"Service": "web", **fields}}),
        get(f"query/{name}/execute"),
    ]


def filtered(expression: str) -> list[Request]:
    return [get(f"catalog/nodes?filter={quote_plus(expression)}")]


PORTS = list(enumerate(names(5000), 1))
SHAPES = {
    "tags": service("tags", Tags=names(30_000)),
    "short tags": service("short-tags", Tags=["t"] * 90_000),
    "a long tag": service("long-tag", Tags=[LONG * 40]),
    "a long service name": service(LONG),
    "tagged addresses": service(
        "addresses", TaggedAddresses={name: {"Address": name} for name in names(2000)}
    ),
    "a long node name": node(LONG),
    "node metadata": node("meta", NodeMeta=dict.fromkeys(names(2000), "x" * 100)),
    "checks": node("checks", Checks=[{"CheckID": name} for name in names(9000)]),
    "a long check ID": node("check-id", Check={"CheckID": LONG}),
    "a long output": node("output", Check={"CheckID": "c", "Output": LONG * 40}),
    "headers": node(
        "headers", Check={"CheckID": "c", "Definition": {"Header": {"a": names(5000)}}}
    ),
    "upstreams": proxy(
        "upstreams",
        Upstreams=[{"DestinationName": name, "LocalBindPort": port} for port, name in PORTS],
    ),
    "exposed paths": proxy(
        "paths",
        Expose={"Paths": [{"Path": f"/{name}", "ListenerPort": port} for port, name in PORTS]},
    ),
    "proxy settings": proxy("settings", Config=dict.fromkeys(names(20_000), 1)),
    "tags at an agent": [put("agent/service/register", Name="local", Tags=names(10_000))],
    "headers at an agent": [
        put(
            "agent/check/register",
            Name="c",
            HTTP="http://127.0.0.1:1",
            Interval="1h",
            Header={"a": names(2000)},
        )
    ],
    "routes": entry(
        "service-router",
        "routes",
        Routes=[
            {"Match": {"HTTP": {"PathExact": f"/{name}"}}, "Destination": {"Service": "web"}}
            for name in names(5000)
        ],
    ),
    "splits": entry(
        "service-splitter",
        "splits",
        Splits=[{"Weight": 0.02, "Service": name} for name in names(5000)],
    ),
    "subsets": entry(
        "service-resolver",
        "subsets",
        Subsets={name: {"Filter": "Service.Port == 1"} for name in names(5000)},
    ),
    "failover datacenters": entry(
        "service-resolver", "failover", Failover={"*": {"Datacenters": names(5000)}}
    ),
    "a long entry name": entry("service-defaults", "x" * 4000),
    "linked services": entry(
        "terminating-gateway", "out", Services=[{"Name": f"out-{name}"} for name in names(2000)]
    ),
    "hosts": entry(
        "ingress-gateway",
        "in",
        Listeners=[
            {"Port": 1, "Protocol": "http", "Services": [{"Name": "web", "Hosts": names(5000)}]}
        ],
    ),
    "a long source of an intention": [
        (
            "POST",
            "/v1/connect/intentions",
            {"SourceName": "x" * 4000, "DestinationName": "web", "Action": "allow"},
        )
    ],
    "rules": policy(
        "rules", "".join(f'key "{name}" {{ policy = "read" }}\n' for name in names(5000))
    ),
    "rules in JSON": policy("json", json.dumps({"key": dict.fromkeys(names(5000), READ)})),
    "comments in rules": policy("comments", "# a comment\n" * 20_000),
    "escapes in rules": policy("escapes", 'key "' + r"\t" * 10_000 + '" { policy = "read" }'),
    "links": [put("acl/token", Policies=[{"Name": "global-management"}] * 9000)],
    "identities": [
        put("acl/role", Name="r", ServiceIdentities=[{"ServiceName": name} for name in names(9000)])
    ],
    "tags of a query": query("tags", Tags=names(10_000)),
    "datacenters of a query": query("datacenters", Failover={"Datacenters": names(2000)}),
    "checks of a session": [
        *node("locks", Check={"CheckID": "c", "Status": "passing"}),
        put("session/create", Node="locks", NodeChecks=["c"] * 9000),
    ],
    "a long key": [("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": LONG * 10}}])],
    "comparisons": filtered(" or ".join(f'Node == "{name}"' for name in names(1000))),
    "a long regular expression": filtered(f'Address matches "{"|".join(names(600))}"'),
    "a script of Unicode": filtered(r"Node matches `\p{Greek}`"),
    "parameters": [get("health/service/web?" + "tag=a&" * 5000)],
}


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[AgentProcess]]:
    """Consul's client agent and ours, each with a server of its own kind."""
    agents = Agents(tmp_path_factory.mktemp("shapes"))
    found = []
    try:
        for command, name in ((THEIRS, "theirs"), (OURS, "ours")):
            server = agents.make(
                command, name, server=True, bootstrap=True, connect={"enabled": True}, **acls()
            )
            client = agents.make(command, f"{name}-client", retry_join=[server.address], **acls())
            server.start()
            acl_ready(server)
            client.start()
            found.append(client)
        defaults = put("config", Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
        for request in (defaults, get("discovery-chain/web"), get("acl/policies")):
            until(lambda request=request: all(call(client, *request)[0] == 200 for client in found))
        yield found
    finally:
        agents.close()


@pytest.mark.parametrize("shape", SHAPES)
def test_we_accept_what_consul_accepts(clients: list[AgentProcess], shape: str) -> None:
    for client in clients:
        for request in SHAPES[shape]:
            status, _, body = call(client, *request)
            assert status == 200, (client.path.name, request[1][:40], body[:200])
