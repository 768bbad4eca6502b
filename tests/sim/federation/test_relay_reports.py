"""What the status, the matrix, `mesh why` and what-if say about spokes and detours."""

import json
import re
from typing import Any
from unittest import mock

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

pytestmark = pytest.mark.nightly

SWITCH_S = 12


def report(machine: Machine, command: str) -> Any:
    return json.loads(machine.try_run(f"{command} -format json").output)


def call_from_dc2_to_dc3(federation: Federation) -> None:
    api = Service(federation["u1"], "api")
    web = Service(federation["t1"], "web", ["api.dc3"])
    federation["s1"].run("intention create web api")
    web.listen()
    federation.until(lambda: web.calls(api) and federation["t1"].try_run("mesh why web api"))


def problem_in_mode_remote(machine: Machine) -> tuple[str, str]:
    entry = {"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "remote"}}
    machine.put("/v1/config", entry)
    machine.federation.sleep(3)
    problem = report(machine, "mesh why web api")["Problem"]
    return problem["Verdict"], problem["Cause"]


@starts_from(only_primary)
def test_spokes_are_green_and_their_faults_are_blamed_on_the_right_hop(
    federation: Federation,
) -> None:
    federation.set_relays("dc1")
    (t1,) = federation.add_spoke("dc2", t1="server,gateway")
    (u1,) = federation.add_spoke("dc3", u1="server,gateway")
    call_from_dc2_to_dc3(federation)
    assert "WARNING" not in federation.until(t1.status).output
    for command in ("federation status", "federation status -matrix"):
        assert re.search(r"4\d\.\d ms via dc1", t1.run(command))
    for command in ("mesh why web api", "mesh why dc:dc2 dc:dc3"):
        assert re.search(r"relay +dc1 +works .* 4\d\.\d ms", t1.run(command))
    for loss in ("dc1", "-gateway dc1/s1", "-link dc1/dc3"):
        (route,) = report(t1, f"federation what-if {loss}")["Routes"]
        assert (route["Destination"], route["Outcome"]) == ("api", "nowhere")

    with mock.patch.object(federation, "has_link", wraps=federation.has_link) as firewall:
        assert problem_in_mode_remote(t1) == ("unknown", "no-relay")
        federation.cut_link("dc1", "dc3", both=False)
        federation.sleep(SWITCH_S)
        output = t1.status().output
        assert re.findall(r"allow TCP from the gateways of (\w+)", output) == ["dc1"]
        assert re.findall("Cause: (.*)", u1.status().output) == [
            "gateway of dc3 (cuts dc1 to dc3, dc2 to dc3)"
        ]
        federation.cut_link("dc2", "dc1")
        federation.sleep(SWITCH_S)
        assert "it also causes (relay-unreachable) in dc3" in t1.status().output
    assert {call.args for call in firewall.call_args_list if "dc1" not in call.args} == set()


def test_a_detour_is_predicted_and_then_a_warning_that_names_the_link(
    federation: Federation,
) -> None:
    for name, node in {"dc1": "s1", "dc2": "t1", "dc3": "u1"}.items():
        federation.add_datacenter(name, **{node: "server,gateway"})
    call_from_dc2_to_dc3(federation)
    t1 = federation["t1"]
    status = t1.get("/v1/internal/federation-status")
    assert not any(
        [status["Relays"], status["Spokes"], *(row["Via"] for row in status["Datacenters"])]
    )
    for command in ("matrix", "what-if dc1"):
        assert not re.search(
            '"Via"|Relays|Spokes', t1.try_run(f"federation {command} -format json").output
        )
    assert report(t1, "federation what-if -link dc2/dc3")["Verdict"] == "outage"
    federation.set_relays("dc1")
    federation.sleep(SWITCH_S)
    assert "The link is direct." in t1.run("mesh why web api")
    predicted = t1.run("federation what-if -link dc2/dc3")
    assert re.search(r"dc2 +dc3 +direct \(2\d\.\d ms\) +via dc1 \(4\d\.\d ms\)", predicted)

    federation.cut_link("dc2", "dc3")
    federation.sleep(SWITCH_S)
    for command in ("federation status", "mesh why web api"):
        assert "through dc1, because the link from dc2 to dc3 is broken" in t1.run(command)
    (cause,) = report(t1, "federation status -matrix")["Causes"]
    assert (cause["ID"], cause["State"], cause["Links"]) == ("link/dc2 and dc3", "degraded", [])
    assert report(t1, "federation what-if dc1")["Verdict"] == "outage"
    assert problem_in_mode_remote(t1) == ("unknown", "no-relay")
