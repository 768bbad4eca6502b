"""Calls through gateways reach exactly the instances that a prepared query selects (docs/design/calls.md)."""

import asyncio
from typing import Any

import pytest

from proconsul.net import tcp
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.kernel import Process
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Application

UPSTREAM_PORT = 9191


def start(machine: Machine, name: str, service_id: str, port: int, **fields: Any) -> None:
    """Runs an application that responds with its ID, and its sidecar."""
    identity = {"ServiceIdentities": [{"ServiceName": name}]}
    is_local = machine.datacenter in machine.federation.branches
    token = machine.put("/v1/acl/token", identity | {"Local": is_local})["SecretID"]
    sidecar = {"SidecarService": {"Proxy": fields.pop("Proxy", {})}}
    service = {"Name": name, "ID": service_id, "Port": port, "Connect": sidecar, **fields}
    path = "/v1/agent/service/register"
    machine.federation.until(lambda: machine.http("PUT", path, service, token), 45)
    machine.units[service_id] = ["connect", "envoy", "-sidecar-for", service_id, "-token", token]
    machine.restart(service_id)
    address = "127.0.0.1", port
    machine.listen(Process(machine), "tcp", address, lambda: Application(service_id.encode()))


def reached(machine: Machine, calls: int = 12) -> set[str]:
    """Returns the instances that respond to some calls, and "" if one fails."""

    async def call() -> str:
        try:
            async with asyncio.timeout(15) as timeout:
                stream = await tcp.connect(("127.0.0.1", UPSTREAM_PORT), timeout.when())
                await stream.write(b"hello")
                return bytes(await stream.read()).decode()
        except ProconsulError, TimeoutError:
            return ""

    return {machine.wait(call()) for _ in range(calls)}


def deploy(caller: Machine, called: Machine, mode: str, *, fails_over: bool = True) -> str:
    """Lets `web` call the primaries of `db` by a query, and returns the path of that.

    The query is in the caller's datacenter if it `fails_over`, and otherwise in the called one.
    """
    owner = caller if fails_over else called
    start(called, "db", "a", 8001, Tags=["primary"], Meta={"disk": "ssd"})
    start(called, "db", "b", 8002, Tags=["replica"], Meta={"disk": "ssd"})
    start(called, "db", "c", 8003, Tags=["Primary"])
    caller.federation["s1"].run(f"intention create dc:{caller.datacenter}/web db")
    created = owner.http("POST", "/v1/query", query(called, Tags=["primary"]))
    upstream = {
        "DestinationType": "prepared_query",
        "DestinationName": "q",
        "Datacenter": owner.datacenter,
        "LocalBindPort": UPSTREAM_PORT,
        "MeshGateway": {"Mode": mode},
    }
    start(caller, "web", "web", 8000, Proxy={"Upstreams": [upstream]})
    caller.federation.until(lambda: reached(caller, 1) != {""}, 30)
    caller.federation.sleep(3)
    return f"/v1/query/{created.json()['ID']}"


def query(called: Machine, **conditions: Any) -> dict[str, Any]:
    failover = {"Datacenters": [called.datacenter]}
    return {"Name": "q", "Service": {"Service": "db", "Failover": failover, **conditions}}


@pytest.mark.parametrize("mode", ["local", pytest.param("remote", marks=pytest.mark.ci)])
@starts_from(two_datacenters)
def test_calls_follow_the_tags_and_metadata_of_a_query(federation: Federation, mode: str) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    path = deploy(s1, t1, mode)
    assert reached(s1) == {"a", "c"}

    s1.put(path, query(t1, Tags=["!primary"], ServiceMeta={"disk": "ssd"}))
    federation.sleep(3)
    assert reached(s1) == {"b"}


@pytest.mark.ci
@starts_from(two_datacenters)
def test_calls_go_on_while_the_leader_and_its_gateways_agent_restart(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    deploy(s1, federation["t1"], "local", fails_over=False)
    federation["t1"].restart()
    for _ in range(40):
        federation.sleep(2)
        assert reached(s1, 1) <= {"a", "c"}


@pytest.mark.ci
@pytest.mark.parametrize(("caller", "called"), [("t1", "s1"), ("s1", "t1")])
@starts_from(hub_and_branch)
def test_a_branch_calls_and_is_called_by_a_query(
    federation: Federation, caller: str, called: str
) -> None:
    federation["s1"].run("machines grant -branch dc2 db")
    deploy(federation[caller], federation[called], "local")
    assert reached(federation[caller]) == {"a", "c"}
