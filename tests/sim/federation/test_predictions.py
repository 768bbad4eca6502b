"""A prediction of `federation what-if` equals what happens when that part is really stopped."""

import json
from itertools import permutations
from typing import Any

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

SETTLED_S = 60
CALLS = {"dc1": ("dc2", "dc3"), "dc2": ("dc1", "dc3"), "dc3": ("dc1",)}
"""The datacenters whose service each datacenter's service calls."""
FURTHER_LOSSES = (
    *CALLS,
    "-machine=dc1/g1",
    "-gateway=dc1/s1",
    "-gateway=dc2/t1",
    "-gateway=dc3/u1",
    "-server=dc1/s1",
    "-server=dc3/u1",
    "-link=dc1/dc2",
    "-link=dc1/dc3",
)


def predict(machine: Machine, loss: str) -> Any:
    return json.loads(machine.try_run(f"federation what-if -format json {loss}").stdout)


def cut_links(prediction: Any) -> set[tuple[str, str]]:
    return {(row["From"], row["To"]) for row in prediction.get("Links", ()) if not row["After"]}


def looks_up(machine: Machine, datacenter: str) -> bool:
    return bool(machine.http("GET", f"/v1/status/leader?dc={datacenter}"))


@starts_from(hub_and_branch)
def test_the_loss_of_the_only_gateway_of_a_hub_is_an_outage_without_any_upstream(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    result = s1.try_run("federation what-if -gateway dc1/s1")
    assert (result.status, result.output.splitlines()[-1]) == (1, "There would be an outage.")
    assert cut_links(predict(s1, "-gateway dc1/s1")) == {("dc1", "dc2"), ("dc2", "dc1")}
    s1.stop("gateway")
    assert not looks_up(s1, "dc2")
    assert not looks_up(federation["t1"], "dc1")


@starts_from(hub_and_branch)
def test_a_branch_does_not_predict_a_loss_that_it_cannot_see(federation: Federation) -> None:
    result = federation["t1"].try_run("federation what-if -gateway dc1/s1")
    assert result.status == 2
    assert "in the primary datacenter" in " ".join(result.output.split())


def hub_with_shops(federation: Federation) -> None:
    """The hub has two gateways. dc2 is a spoke, and dc3 is a branch behind NAT."""
    federation.add_datacenter("dc1", s1="server,gateway", g1="gateway")
    federation.set_relays("dc1")
    federation.add_spoke("dc2", t1="server,gateway")
    federation.add_outbound_only("dc3", "-branch", u1="server,gateway")
    for caller, targets in CALLS.items():
        for target in targets:
            federation.server().run(f"intention create dc:{caller}/app-{caller} app-{target}")


def add_services(federation: Federation) -> dict[str, AddedService]:
    """Returns the service of each datacenter, once all calls work."""
    services = {
        name: AddedService(
            federation.server(name), f"app-{name}", [f"app-{to}.{to}" for to in targets]
        )
        for name, targets in CALLS.items()
    }
    federation.until(lambda: not failing_calls(services))
    return services


def failing_calls(services: dict[str, AddedService]) -> set[tuple[str, str]]:
    return {
        (name, target)
        for name, caller in services.items()
        for target in CALLS[name]
        if caller.machine.is_on and not caller.calls(services[target])
    }


def stop(federation: Federation, loss: str) -> None:
    """Stops the parts that the arguments of `what-if` name."""
    for part in loss.split():
        flag, _, name = part.rpartition("=")
        datacenter, _, other = name.partition("/")
        if flag == "-link":
            federation.cut_link(datacenter, other)
        elif flag == "-gateway":
            federation[other].stop("gateway")
        else:
            for machine in [federation[other]] if flag else federation.of(datacenter):
                machine.power_off()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "loss",
    [
        "-gateway=dc1/s1 -machine=dc1/g1",
        *(pytest.param(loss, marks=pytest.mark.nightly) for loss in FURTHER_LOSSES),
    ],
)
@starts_from(hub_with_shops)
def test_exactly_the_predicted_calls_and_lookups_fail(federation: Federation, loss: str) -> None:
    services = add_services(federation)
    prediction = predict(federation["s1"], loss)
    stop(federation, loss)
    federation.sleep(SETTLED_S)
    remaining = {name for name in CALLS if federation.of(name)[0].is_on}
    failing = failing_calls(services)
    lost = (row for row in prediction["Routes"] if row["Outcome"] == "nowhere")
    assert {(row["Datacenter"], row["Before"]["Datacenter"]) for row in lost} == failing
    pairs = set(permutations(remaining, 2))
    silent = {pair for pair in pairs if not looks_up(federation.server(pair[0]), pair[1])}
    assert cut_links(prediction) & pairs == silent
    assert prediction["Verdict"] == ("outage" if failing or silent else "degraded")
