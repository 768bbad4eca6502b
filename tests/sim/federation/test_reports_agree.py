"""After real faults, `federation status` and the matrix name the same root causes."""

import msgspec
import pytest

from proconsul.diagnostics.overview.findings import State
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.federation.status.status_report import FederationStatus
from tests.sim.federation.layouts import client_in_secondary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def agree_on(server: Machine, *causes: str) -> str:
    """Waits until both have exactly these root causes. Returns the first remedy that is printed."""

    def agree() -> bool:
        document = server.get("/v1/internal/federation-status")
        ranked = root_causes_first(msgspec.convert(document, FederationStatus).shown())
        roots = [finding for finding, root in ranked if root is None]
        assert tuple(root.cause.code for root in roots) == causes, server.status().output
        assert [
            (row["Problem"]["Cause"], row["State"], row["Problem"]["Remedy"])
            for row in server.get("/v1/internal/federation/matrix")["Causes"]
        ] == [(root.cause.code, State.of(root.severity), root.advice) for root in roots]
        return True

    server.federation.until(agree, 40)
    return server.status().output.partition("what to do: ")[2].partition("\n")[0]


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_cut_link_explains_replication_but_not_a_dead_machine(federation: Federation) -> None:
    _, t1, c2 = federation.machines.values()
    c2.power_off()
    federation.cut_link("dc1", "dc2")
    federation.sleep(20)
    assert "on c2" in agree_on(t1, "machine-silent", "remote-gateway-unreachable")


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_gateway_in_maintenance_is_not_to_be_repaired(federation: Federation) -> None:
    _, t1, _ = federation.machines.values()
    t1.run("maint -enable")
    assert "on t1, run `proconsul maint -disable`" in agree_on(t1, "node-maintenance")
    t1.run("maint -disable")
    agree_on(t1)


@pytest.mark.nightly
@starts_from(client_in_secondary)
def test_a_dead_gateway_is_one_cause_on_both_sides(federation: Federation) -> None:
    s1, t1, _ = federation.machines.values()
    t1.stop("gateway")
    assert "restart proconsul-gateway" in agree_on(t1, "gateway-refused")
    agree_on(s1, "remote-gateway-unreachable")
