"""Consul's leader and ours derive the same from generated gateways and routes (docs/design/calls.md).

The inputs avoid the deliberate differences, which `tests/unit/mesh/edge/test_bindings.py` covers.
"""

import json
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, current, ready, until
from tests.support.certs import TestAuthority
from tests.support.edge_entries import (
    Json,
    gateway,
    http_route,
    inline_certificate,
    listener,
    protocol,
    rule,
    tcp_route,
)

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(900),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

GATEWAYS = 30
KINDS = ("api-gateway", "bound-api-gateway", "http-route", "tcp-route")


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[AgentProcess]]:
    files = TestAuthority(tmp_path).issue("site", ["a.test"])
    with closing(Agents(tmp_path)) as agents:
        both = [agents.server(OURS, "ours"), agents.server(current(), "consul")]
        for server in map(ready, both):
            for entry in (protocol("web"), protocol("api"), inline_certificate("site", files)):
                server.put("/v1/config", entry)
        yield both


def _entries(seed: int) -> Iterator[Json]:
    rng = Random(seed)
    pick = rng.choice
    name = f"gateway-{seed}"
    # With several hostnames, Consul reports a route as unbound although one listener serves it.
    host = pick(("", "x.a.test", "*.a.test"))
    listeners = [
        listener("a", 1, Hostname=host),
        listener("b", 2, "site", Hostname=host),
        listener("c", 3, Protocol="tcp"),
    ]
    yield gateway(*rng.sample(listeners, rng.randint(1, 3)), name=name)
    for number in range(4):
        parents = [{"Name": name, "SectionName": pick(("", "", "a", "b", "c"))}]
        parents += pick(([], [], [{"Name": "absent"}]))
        if rng.random() < 0.5:
            yield tcp_route(f"{name}-{number}", pick(("db", "db", "cache", "web")), Parents=parents)
        else:
            backends = rule(*pick((["web"], ["api"], ["web", "api"], ["db"], [])))
            hosts = rng.sample(("x.a.test", "y.a.test", "b.test"), rng.randint(0, 2))
            yield http_route(f"{name}-{number}", backends, Parents=parents, Hostnames=hosts)


def _comparable(value: Any) -> Any:
    """Drops orders, indexes, times, empty fields, and the messages of failures, to which we add remedies."""
    if isinstance(value, list):
        return sorted(map(_comparable, value), key=json.dumps)
    if not isinstance(value, dict):
        return value
    ignored = {"CreateIndex", "ModifyIndex", "Hash", "LastTransitionTime"}
    if value.get("Weight") in (0, 1):  # No input has one, and Consul 2.0.4 stores that as 0.
        ignored.add("Weight")
    if value.get("Reason") in ("FailedToBind", "InvalidDiscoveryChain", "RouteConflict"):
        ignored.add("Message")
    fields = ((key, _comparable(value[key])) for key in sorted(value.keys() - ignored))
    return {key: item for key, item in fields if item}


def _stored(server: AgentProcess) -> dict[str, Any]:
    rows = (row for kind in KINDS for row in server.get(f"/v1/config/{kind}"))
    return {f"{row['Kind']}/{row['Name']}": row for row in rows}


def _agree(servers: list[AgentProcess]) -> bool:
    ours, theirs = (_comparable(_stored(server)) for server in servers)
    for key in sorted(ours.keys() | theirs.keys()):
        assert ours.get(key) == theirs.get(key), f"{ours.get(key)}\n{theirs.get(key)}"
        assert key.startswith("bound") or ours[key]["Status"]
    return True


def _write(servers: list[AgentProcess], *entries: Json) -> None:
    for server in servers:
        for entry in entries:
            server.put("/v1/config", entry)
    until(partial(_agree, servers), interval_s=1)


def test_statuses_and_bindings_equal_consuls(servers: list[AgentProcess]) -> None:
    cases = [list(_entries(seed)) for seed in range(GATEWAYS)]
    _write(servers, gateway(listener("a", 1, "absent")), *(case[0] for case in cases))
    _write(servers, *(route for case in cases for route in case[1:]))
    ours, consul = servers
    before, snapshot = until(partial(_state_at_rest, consul))
    seen = {condition["Reason"] for row in before.values() for condition in _conditions(row)}
    assert len(seen) == 11, "the inputs must reach every reason of Consul 1.16"

    # Our leader takes Consul's state over, and changes only the messages of failures.
    assert ours.request("PUT", "/v1/snapshot", snapshot)[0] == 200
    _write(servers, gateway(name="last"))
    after = _stored(ours)
    for key, row in before.items():
        assert _times(after[key]) == _times(row), key
        if _is_healthy(row):
            assert after[key]["ModifyIndex"] == row["ModifyIndex"], key


def _state_at_rest(server: AgentProcess) -> tuple[dict[str, Any], bytes]:
    """Consul's controllers continue to write for a while after their results are right."""
    entries = _stored(server)
    snapshot = server.request("GET", "/v1/snapshot")[2]
    assert _stored(server) == entries
    return entries, snapshot


def _conditions(row: Json) -> list[Json]:
    return list(row.get("Status", {}).get("Conditions", ()))


def _times(row: Json) -> set[str]:
    return {condition["LastTransitionTime"] for condition in _conditions(row)}


def _is_healthy(row: Json) -> bool:
    good = ("Accepted", "Bound", "NoConflict", "ResolvedRefs")
    return all(condition["Reason"] in good for condition in _conditions(row))


def test_topology_and_usage_equal_consuls(servers: list[AgentProcess]) -> None:
    for server in servers:
        for service in ({"Service": "web"}, {"Service": "edge", "Kind": "api-gateway"}):
            body = {"Node": "n", "Address": "192.0.2.1", "Service": {"Port": 1, **service}}
            server.put("/v1/catalog/register", body)
    _write(servers, gateway(), http_route("shop"))
    for server in servers:
        edge = server.get("/v1/internal/ui/service-topology/edge?kind=api-gateway")
        web = server.get("/v1/internal/ui/service-topology/web?kind=")
        neighbors = [(row["Name"], row["Source"]) for row in edge["Upstreams"] + web["Downstreams"]]
        assert neighbors == [("web", "proxy-registration"), ("edge", "proxy-registration")]
        assert edge["Protocol"] == "http"
        assert not server.get("/v1/catalog/gateway-services/edge")
        usage = server.get("/v1/operator/usage")["Usage"]["dc1"]
        assert usage["ConnectServiceInstances"]["api-gateway"] == 1
        assert usage["BillableServiceInstances"] == 1


@pytest.mark.parametrize("is_primary_ours", [True, False])
def test_a_mixed_federation_comes_to_rest(tmp_path: Path, is_primary_ours: bool) -> None:
    """The leaders disagree about the route to a gRPC service, and neither corrects the other for ever."""
    programs = (OURS, current()) if is_primary_ours else (current(), OURS)
    with closing(Agents(tmp_path)) as agents:
        primary, secondary = (
            ready(agents.server(program, name, datacenter=name, primary_datacenter="dc1"))
            for program, name in zip(programs, ("dc1", "dc2"), strict=True)
        )
        secondary.put(f"/v1/agent/join/{primary.address}?wan=1")
        routes = (http_route("shop"), http_route("rpc", rule("rpc")))
        for entry in (protocol("web"), protocol("rpc", "grpc"), gateway(), *routes):
            primary.put("/v1/config", entry)

        def is_at_rest(server: AgentProcess) -> bool:
            rows = _stored(server)
            assert len(rows) == 4
            assert "shop" in str(rows["bound-api-gateway/edge"])
            assert _conditions(rows["http-route/rpc"])
            assert _is_healthy(rows["http-route/rpc"]) == server.ours
            index = server.index("/v1/config/http-route")
            return server.index(f"/v1/config/http-route?index={index}&wait=3s") == index

        for server in (primary, secondary):
            until(partial(is_at_rest, server))
