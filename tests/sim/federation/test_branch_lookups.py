"""What the users of a branch get from other datacenters (docs/design/branches.md)."""

import asyncio
from typing import Any
from unittest import mock
from urllib.parse import quote

from proconsul.domain.options import ServiceDumpRequest, ServiceSpecificRequest
from proconsul.rpc import methods
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

ORDERS = "/v1/health/service/orders?dc=dc1"


def register(server: Machine, name: str, output: str = "hunter2") -> None:
    service = {"Service": name, "Port": 80, "Tags": ["blue"], "Meta": {"version": "2"}}
    check = {"Name": name, "Status": "passing", "Output": output, "Notes": "hunter2"}
    proxy = {"DestinationServiceName": name, "Config": {"password": "hunter2"}}
    sidecar = {"Kind": "connect-proxy", "Service": f"{name}-proxy", "Port": 81, "Proxy": proxy}
    node = {"Node": "db", "Address": "10.1.9.9"}
    server.put("/v1/catalog/register", node | {"Service": service, "Check": check})
    server.put("/v1/catalog/register", node | {"Service": sidecar})


def start_call(machine: Machine, method: Any, request: Any) -> asyncio.Task[Any]:
    async def call() -> Any:
        return await machine.agent.rpc(method, request)

    return machine.running["agent"].create_task(call())


@starts_from(hub_and_branch)
def test_a_branch_sees_only_addresses_labels_and_health_of_what_it_may_call(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    register(s1, "orders")
    register(s1, "payroll")
    s1.run("intention create dc:dc2/till orders")
    s1.run("intention create dc:dc3/till payroll")
    s1.run("intention create '*' payroll")

    for path in ("health/service", "health/connect", "catalog/service", "catalog/connect"):
        (row,) = t1.get(f"/v1/{path}/orders?dc=dc1")
        assert "hunter2" not in str(row)
        assert t1.get(f"/v1/{path}/payroll?dc=dc1") == []
        assert b"10.1.9.9" not in t1.http("GET", f"/v1/{path}/orders?dc=dc1", token="").body
    assert t1.dig("blue.orders.service.dc1.consul") == ["10.1.9.9"]
    assert t1.dig("red.orders.service.dc1.consul") == "NXDOMAIN"
    assert t1.dig("payroll.service.dc1.consul") == "NXDOMAIN"

    guess = f"{ORDERS}&filter={quote('Checks.Output == hunter2')}"
    assert s1.get(guess)
    assert not t1.get(guess)
    assert t1.get(f"{ORDERS}&filter={quote('Service.Meta.version == `2`')}")

    query = {"Name": "q", "Service": {"Service": "orders", "Failover": {"Datacenters": ["dc1"]}}}
    assert t1.http("POST", "/v1/query", query)
    assert len(t1.get("/v1/query/q/execute")["Nodes"]) == 1
    assert not t1.get("/v1/query/q/execute", token="")["Nodes"]

    dump = ServiceDumpRequest(
        token=t1._token(None), datacenter="dc1", service_kind="mesh-gateway", use_service_kind=True
    )
    gateways = start_call(t1, methods.INTERNAL_SERVICE_DUMP, dump)
    federation.until(gateways.done)
    assert gateways.result().nodes[0].best_address(wan=True) == (s1.public_address, 8443)


@starts_from(hub_and_branch)
def test_watches_share_one_call_and_follow_intentions(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    register(s1, "orders")
    metrics = server_of(t1).metrics
    index = int(t1.http("GET", ORDERS).headers["X-Consul-Index"])
    for verb, instances in (("create", 1), ("delete", 0)):
        request = ServiceSpecificRequest(
            token=t1._token(None), datacenter="dc1", service_name="orders", min_query_index=index
        )
        with mock.patch.object(metrics, "incr") as counted:  # a counter restarts every 10 s
            watches = [start_call(t1, methods.HEALTH_SERVICE_NODES, request) for _ in range(50)]
            federation.sleep(0.5)
        assert 0 < sum(call.args[0] == "consul.rpc.cross-dc" for call in counted.mock_calls) < 10
        watches.pop(0).cancel()
        register(s1, "orders", output=verb)
        federation.sleep(1.5)
        assert not any(watch.done() for watch in watches)

        s1.run(f"intention {verb} dc:dc2/till orders")
        federation.sleep(0.5)
        assert {len(watch.result().nodes) for watch in watches} == {instances}
        assert watches[0].result().is_complete  # so a proxy with a local token fails over
        index = watches[0].result().index


@starts_from(hub_and_branch)
def test_other_requests_are_refused_with_a_remedy_even_while_cut_off(
    federation: Federation,
) -> None:
    federation.cut_link("dc1", "dc2")
    for method, path in (
        ("GET", "kv/a?dc=dc1"),
        ("PUT", "kv/a?dc=dc1"),
        ("GET", "snapshot?dc=dc1"),
        ("GET", "catalog/services?dc=dc1"),
        ("GET", "internal/ui/services?dc=dc1"),
        ("GET", "health/ingress/orders?dc=dc1"),
        ("DELETE", "config/proxy-defaults/global"),
    ):
        response = federation["t1"].http(method, f"/v1/{path}")
        assert response.status == 403, (path, response.body)
        assert b"dc2 is a branch" in response.body
        assert b"run this at a full member" in response.body
