"""`mesh top` on machines of `setup`, with their tokens and behind the documented firewall."""

import json

import pytest

from proconsul.domain.mesh.traffic import Callee
from tests.sim.federation.layouts import clients_in_both, starts_from, three_servers_and_client
from tests.support.counting_envoy import CountingEnvoy
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

pytestmark = pytest.mark.ci


def add_caller(machine: Machine) -> CountingEnvoy:
    AddedService(machine, "web", options="-shared")
    machine.federation.until(lambda: machine.get("/v1/catalog/connect/web"))
    envoy = CountingEnvoy("web-sidecar-proxy", Callee("api", machine.datacenter))
    machine.agent.traffic.envoys.append(envoy)
    return envoy


def top(machine: Machine, options: str = "") -> tuple[set[str], set[tuple[str, str]]]:
    """Returns the datacenters that have calls, and the gaps."""
    report = json.loads(machine.run(f"mesh top -format json {options}"))
    gaps = {(gap["Datacenter"], gap["Cause"]) for gap in report["Gaps"]}
    return {call["SourceDatacenter"] for call in report["Calls"]}, gaps


@starts_from(clients_in_both)
def test_a_client_shows_all_datacenters_and_names_one_that_is_offline(
    federation: Federation,
) -> None:
    viewer = federation["c1"]
    add_caller(viewer)
    remote = add_caller(federation["c2"])
    federation.sleep(10)
    assert remote.reads == 0
    assert top(viewer) == ({"dc1", "dc2"}, set())
    assert top(viewer, "-service API -datacenter dc2") == ({"dc2"}, set())
    assert "web (dc2)  api (dc2)  " in viewer.run("mesh top")
    assert "choose one of dc1, dc2" in viewer.try_run("mesh top -datacenter dc9").output
    reads = remote.reads
    federation.sleep(30)
    assert remote.reads == reads > 0

    federation["t1"].power_off()
    began = federation.now
    assert top(viewer) == ({"dc1"}, {("dc2", "unreachable")})
    assert federation.now - began < 12


@starts_from(three_servers_and_client)
def test_every_server_has_the_figures_and_a_new_leader_takes_over(federation: Federation) -> None:
    add_caller(federation["c1"])
    for server in federation.servers("dc1"):
        assert top(server) == ({"dc1"}, set())
    federation.leader("dc1").power_off()
    federation.until(lambda: "req/s" in federation["c1"].try_run("mesh top").output)
