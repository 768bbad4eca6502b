"""Servers leave a drained gateway, and the check of a stopping proxy cannot stay for ever.

See docs/design/calls.md.
"""

import pytest

from proconsul.client import Client, ConnectionSettings
from proconsul.domain.kv.types import KeyRequest
from proconsul.host.drain.instance import ProxiedInstance
from proconsul.rpc import methods
from tests.sim.federation.layouts import starts_from
from tests.support.simulation.commands import run_blocking
from tests.support.simulation.federation import Federation

STOPPING = {"ID": "_stopping:mesh-gateway", "Name": "stopping", "TTL": "45s"}


async def find_replacement(client: Client) -> object:
    return await run_blocking(lambda: ProxiedInstance.find(client, "api").has_replacement())


def two_gateways_each(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", g1="gateway")
    federation.add_datacenter("dc2", s2="server,gateway", g2="gateway")


pytestmark = [starts_from(two_gateways_each), pytest.mark.ci]


def test_a_blocking_query_outlasts_the_restart_of_every_gateway_and_ends_on_time(
    federation: Federation,
) -> None:
    caller = federation["s1"]
    caller.put("/v1/kv/key?dc=dc2")
    request = KeyRequest(
        datacenter="dc2",
        key="key",
        token=federation.token,
        min_query_index=caller.get("/v1/kv/key?dc=dc2")[0]["ModifyIndex"],
        max_query_time_ns=100 * 10**9,
    )

    async def read() -> float:
        assert (await caller.agent.rpc(methods.KVS_GET, request)).entries
        return federation.now

    began = federation.now
    query = caller.running["agent"].create_task(read())
    for name in ("s1", "g1", "s2", "g2"):
        machine = federation[name]
        machine.run("maint -enable -service mesh-gateway")
        federation.sleep(12)
        machine.restart("gateway")
        federation.sleep(2)
        machine.run("maint -disable -service mesh-gateway")
        federation.sleep(3)
        assert not query.done(), (name, query.result())
    federation.until(query.done, 60)
    assert 99 < query.result() - began < 108


def test_only_an_instance_that_callers_would_choose_is_a_replacement(
    federation: Federation,
) -> None:
    machine = federation["s1"]
    for host, tag, status in (
        ("s1", "v1", "passing"),
        ("g1", "v2", "warning"),
        ("s2", "v1", "passing"),
    ):
        connect = {"SidecarService": {"Check": {"TTL": "1h", "Status": status}}}
        service = {"Name": "api", "Port": 80, "Tags": [tag], "Connect": connect}
        federation[host].put("/v1/agent/service/register", service)
    subsets = {tag: {"Filter": f"{tag} in Service.Tags"} for tag in ("v1", "v2")}
    resolver = {
        "Kind": "service-resolver",
        "Name": "api",
        "Subsets": {**subsets, "strict": {"OnlyPassing": True}},
    }
    client = Client(ConnectionSettings(token=federation.token))

    def has_replacement(subset: str, **failover: object) -> object:
        settings = {"DefaultSubset": subset, "Failover": {"*": failover} if failover else None}
        machine.put("/v1/config", resolver | settings)
        return machine.wait(find_replacement(client))

    assert has_replacement("")
    assert has_replacement("v2")
    assert not has_replacement("v1")
    assert not has_replacement("strict")
    assert has_replacement("v1", ServiceSubset="v2")
    assert has_replacement("v1", Datacenters=["dc2"])

    sidecar = {"Check": {"TTL": "1h", "Status": "warning"}, "Weights": {"Passing": 1, "Warning": 0}}
    weightless = {"Name": "api", "Port": 80, "Connect": {"SidecarService": sidecar}}
    federation["g1"].put("/v1/agent/service/register", weightless)
    federation.sleep(5)
    assert not has_replacement("")


def test_the_check_of_a_stop_expires_even_after_a_reboot_and_maintenance_does_not(
    federation: Federation,
) -> None:
    machine = federation["g1"]
    machine.put("/v1/agent/check/register", STOPPING | {"ServiceID": "mesh-gateway"})
    machine.run("maint -enable -service mesh-gateway")
    machine.power_off()
    machine.power_on()
    federation.sleep(40)
    assert STOPPING["ID"] in machine.get("/v1/agent/checks")
    federation.until(lambda: STOPPING["ID"] not in machine.get("/v1/agent/checks"), 40)
    assert "_service_maintenance:mesh-gateway" in machine.get("/v1/agent/checks")
