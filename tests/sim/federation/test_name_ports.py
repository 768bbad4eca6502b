"""A service has one port for its host name, which neither a deployment nor a branch changes.

See docs/design/calls.md.
"""

import json
import random
import re

import pytest

from tests.sim.federation.layouts import (
    clients_in_both,
    hub_and_branch,
    starts_from,
    two_datacenters,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def add(machine: Machine, arguments: str) -> str:
    result = machine.as_root(f"services add {arguments}", machine.token)
    assert result, result.output
    machine.federation.sleep(2)
    return result.output


def offered(machine: Machine, upstream: str = "api") -> int | str:
    """Returns the last port that a new caller's sidecar would bind for the name, or the refusal."""
    result = machine.as_root(f"services add caller -upstream {upstream} -dry-run")
    return int(re.findall(r'"127\.[\d.]+:(\d+)"', result.output)[-1]) if result else result.output


@starts_from(hub_and_branch)
def test_a_branch_chooses_no_port_at_the_centre(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    assert "-upstream ssh.dc2.mesh.consul:22" in add(t1, "ssh -port 22")
    assert "-upstream ssh.BRANCH.mesh.consul:PORT" in str(offered(s1, "ssh"))
    s1.run("machines grant -branch dc2 ssh")
    redirect = {"Service": "ssh", "Datacenter": "dc2"}
    s1.put("/v1/config", {"Kind": "service-resolver", "Name": "shell", "Redirect": redirect})
    federation.sleep(2)
    assert s1.get("/v1/health/service/ssh?dc=dc2")
    for upstream in ("ssh.dc2", "ssh", "shell"):
        assert "a branch (dc2) must not" in str(offered(s1, upstream))
    assert offered(s1, "ssh.dc2.mesh.consul:2222") == 2222
    assert offered(t1, "ssh") == 22
    assert s1.http("GET", "/v1/internal/federation/branches", token="").status == 403


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_one_command_never_gives_two_ports(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    add(s1, "api -port 8080")
    assert "-upstream api.mesh.consul:PORT" in str(offered(t1))
    s1.run("intention create branches:caller api")
    federation.until(lambda: offered(t1) == 8080, 10)
    add(s1, "api -id api-v2 -port 8081")
    assert s1.as_root("services remove api")
    federation.sleep(2)
    assert offered(t1) == offered(s1) == 8080


@pytest.mark.ci
@starts_from(two_datacenters)
def test_namesakes_have_one_port_only_if_they_are_shared(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    add(s1, "api -port 8080 -separate")
    assert "is not known" in str(offered(t1))
    add(t1, "api -port 9090 -separate")
    assert [offered(t1), offered(t1, "api.dc1"), offered(s1)] == [9090, 8080, 8080]
    add(s1, "api -shared")
    add(t1, "api -shared")
    assert offered(t1) == offered(s1) == 8080
    for machine in (s1, t1):
        assert "present callers keep" in add(machine, "api -name-port 80")
    assert offered(t1) == offered(s1) == 80


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_deployment_keeps_the_port_of_an_instance_from_an_earlier_release(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    add(s1, "api -port 8080")
    for path in s1.config.rglob("service-api.json"):
        document = json.loads(path.read_text())
        document["service"]["meta"].pop("name-port", None)
        path.write_text(json.dumps(document))
    s1.run("reload")
    federation.sleep(2)
    add(s1, "api -id api-v2 -port 8079")
    assert offered(t1) == 8080


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
@starts_from(clients_in_both)
def test_no_sequence_of_deployments_changes_the_port(federation: Federation, seed: int) -> None:
    choices = random.Random(seed)
    machines = list(federation.machines.values())
    instances = {(machines[0], "api")}
    add(machines[0], "api -port 8080")
    for port in choices.sample(range(8081, 9000), 10):
        if len(instances) > 1 and choices.random() < 0.7:
            machine, name = choices.choice(sorted(instances, key=lambda row: (row[0].name, row[1])))
            assert machine.as_root(f"services remove {name}")
            instances.remove((machine, name))
        else:
            machine = choices.choice(machines)
            name = choices.choice(["api", "blue", "green"])
            add(machine, f"api -id {name} -port {port} -shared")
            instances.add((machine, name))
        assert {offered(caller) for caller in machines} == {8080}
