"""A gateway admits a machine without a sidecar only while that holds a leaf (docs/design/tunnels.md)."""

import asyncio

import pytest

from proconsul.domain.federation.gateway_banner import GatewayAdmission
from proconsul.domain.mesh.ca.leaf_holders import LEAF_HOLDERS
from proconsul.net.gateway_probes import is_refused
from tests.sim.federation.layouts import clients_in_both, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

LEAF = "/v1/agent/connect/ca/leaf/admin"


def is_admitted(machine: Machine, role: GatewayAdmission = GatewayAdmission.PROXIES) -> bool:
    async def probe() -> bool:
        return await is_refused(
            (gateway.address, 8443), role, asyncio.get_running_loop().time() + 5
        )

    gateway = machine.federation["s1"]
    machine.federation.sleep(2)
    return not machine.wait(probe())


@starts_from(clients_in_both)
def test_a_machine_is_admitted_from_its_leaf_until_its_revocation(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    assert not c1.http("GET", LEAF, token="")
    s1.get(LEAF)
    assert not is_admitted(c1)
    c1.get(LEAF)
    assert is_admitted(c1)
    assert not is_admitted(c1, GatewayAdmission.SERVERS)
    s1.run("machines revoke -force dc1/c1")
    assert not is_admitted(c1)
    # The node has left the catalog, too. A successor under its name must not be admitted.
    holders = s1.agent.core.server.context.store.metadata.all(LEAF_HOLDERS).value
    assert "c1" not in [holder.node for holder in holders]


@starts_from(clients_in_both)
def test_an_admission_outlasts_restarts_and_ends_with_the_leaf(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    config = s1.get("/v1/connect/ca/configuration")
    config["Config"]["LeafCertTTL"] = "1h"
    s1.put("/v1/connect/ca/configuration", config)
    c1.get(LEAF)
    for machine in s1, c1:
        machine.restart()
        federation.until(machine.is_ready)
    federation.network.kernel.skip(3300)
    assert is_admitted(c1)
    federation.network.kernel.skip(300)
    assert not is_admitted(c1)


@pytest.mark.ci
@starts_from(clients_in_both)
def test_a_new_leaf_restores_an_admission_and_a_sidecar_needs_none(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    snapshot = federation.snapshot("dc1")
    c1.get(LEAF)
    s1.run(f"snapshot restore {snapshot}")
    federation.until(lambda: not is_admitted(c1))
    c1.get(f"{LEAF}?renew")
    assert is_admitted(c1)
    AddedService(c1, "web")
    federation.sleep(60)
    metadata = s1.agent.core.server.context.store.metadata
    before = metadata.all(LEAF_HOLDERS).value
    c1.get(f"{LEAF}?renew")
    assert metadata.all(LEAF_HOLDERS).value == before
