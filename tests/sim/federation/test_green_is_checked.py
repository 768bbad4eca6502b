"""`federation status` is green only if credentials, progress and agreement were checked."""

import asyncio
import json
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.federation.remedies import GONE
from proconsul.domain.federation.states import InspectRequest
from proconsul.net.buffer import StreamError
from proconsul.net.tls_errors import TlsClientCertificateError
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination, DialStage, HopError
from tests.sim.federation.layouts import (
    client_in_secondary,
    only_primary,
    starts_from,
    three_servers_and_client,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service
from tests.support.simulation.thief import Thief
from tests.support.simulation.views import FAULTS
from tests.support.status_json import findings_in


@pytest.fixture
def machines(federation: Federation) -> list[Machine]:
    return list(federation.machines.values())


def finding(server: Machine, cause: str) -> Any:
    """Waits until the report is not green and has the cause. Returns that finding."""

    def is_reported() -> Any:
        report = server.get("/v1/internal/federation-status")
        checks = (row for row in report["Findings"] if row["FoundBy"] == "health")
        found = {row["Cause"]: row for row in checks if row["Severity"] in FAULTS}
        assert cause in found, server.status().output
        assert not report["Healthy"]
        assert found[cause]["Steps"]
        return found[cause]

    return server.federation.until(is_reported, 30)


def first_step(found: Any) -> tuple[str, str, list[str]]:
    step = found["Steps"][0]
    return step["Action"], step["Datacenter"], step["Nodes"]


@pytest.mark.nightly
@starts_from(client_in_secondary)
def test_the_faults_of_a_client_are_seen_from_another_datacenter(
    federation: Federation, machines: list[Machine]
) -> None:
    s1, _, c2 = machines
    refusal = TlsClientCertificateError("the peer refused our certificate")
    with mock.patch.object(c2.agent.core.pool, "probe", side_effect=refusal):
        assert "c2 is alive in gossip" in finding(s1, "machine-locked-out")["Reason"]
    c2.clock_offset_s = 600
    assert "c2 is 600 s ahead" in finding(s1, "clock-skew")["Reason"]
    c2.clock_offset_s = 0
    c2.power_off()
    assert first_step(finding(s1, "machine-silent")) == ("restart-agent", "dc2", ["c2"])
    federation.until(lambda: "machine-silent" in s1.try_run("federation status -matrix").output)
    c2.power_on()
    federation.until(s1.status)
    for kind in ("dns", "agent"):
        c2.run(f"acl set-agent-token {kind} 11111111-2222-3333-4444-555555555555")
        federation.sleep(1)
        assert repr(kind) in finding(s1, "machine-token")["Reason"]


@pytest.mark.ci
@starts_from(only_primary)
def test_a_machine_that_misses_one_deadline_is_not_locked_out(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    federation.until(s1.status)
    federation.sleep(1)
    with mock.patch.object(s1.agent.core.pool, "probe", side_effect=[TimeoutError, None]) as probe:
        assert s1.get("/v1/internal/federation-status")["Healthy"]
    assert probe.call_count == 2


@pytest.mark.ci
@starts_from(only_primary)
def test_a_machine_that_misses_every_deadline_is_not_checked(federation: Federation) -> None:
    async def respond_late(*_: object) -> None:
        await asyncio.sleep(5)

    (s1,) = federation.of("dc1")
    federation.until(s1.status)
    federation.sleep(1)
    with mock.patch.object(s1.agent.core.pool, "probe", respond_late):
        report = s1.get("/v1/internal/federation-status")
    (found,) = (row for row in report["Findings"] if row["Severity"] in FAULTS)
    assert (found["Cause"], found["Severity"], found["Node"]) == ("not-checked", "unknown", "s1")
    assert "enrol" not in [step["Action"] for step in found["Steps"]]
    assert not report["Healthy"]
    federation.until(s1.status)


@pytest.mark.ci
@starts_from(only_primary)
def test_a_late_check_does_not_hide_a_dead_gateway(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    federation.until(s1.status)
    s1.stop("gateway")
    finding(s1, "machine-gateway")
    with mock.patch.object(s1.agent.core.pool, "probe", side_effect=TimeoutError):
        federation.sleep(5)
        finding(s1, "machine-gateway")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (HopError(DialStage.TLS, "dc1", "our certificate was refused"), "machine-locked-out"),
        (StreamError("the connection was closed"), "machine-locked-out"),
        (HopError(DialStage.DIAL, "dc1", "no response"), "not-checked"),
        (TimeoutError(), "not-checked"),
    ],
)
@starts_from(three_servers_and_client)
def test_a_silent_server_does_not_hide_that_the_others_refuse_a_machine(
    federation: Federation, error: Exception, cause: str
) -> None:
    s1, _, _, c1 = federation.machines.values()
    silent = c1.agent.core.router.servers("dc1")[-1].destination

    async def probe(to: Destination, deadline: float) -> None:
        if to != silent:
            raise error
        async with asyncio.timeout_at(deadline):
            await asyncio.Event().wait()

    with mock.patch.object(c1.agent.core.pool, "probe", probe):
        assert "c1 is alive in gossip" in finding(s1, cause)["Reason"]


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_full_disk_and_the_replication_that_it_stops_are_seen_from_the_primary(
    federation: Federation, machines: list[Machine]
) -> None:
    s1, t1, _ = machines
    t1.is_disk_full = True
    s1.run("intention create -deny web api")
    assert first_step(finding(s1, "server-stalled")) == ("free-disk", "dc2", ["t1"])
    assert "intentions" in finding(s1, "replication")["Reason"]
    t1.is_disk_full = False
    federation.until(s1.status)


@pytest.mark.ci
def test_a_dead_gateway_is_reported_although_another_one_takes_its_calls(
    federation: Federation,
) -> None:
    s1, gw = federation.add_datacenter("dc1", s1="server,gateway", gw="gateway")
    gw.stop("gateway")
    assert first_step(finding(s1, "machine-gateway")) == ("restart-gateway", "dc1", ["gw"])
    gw.start("gateway")
    federation.until(s1.status)


@pytest.mark.ci
@starts_from(only_primary)
def test_a_listed_datacenter_that_was_never_heard_from_is_not_green(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    t1 = federation.machine("dc2", "t1", "server,gateway")
    assert t1.set_up(f"-join {federation.invite('dc2')}")
    t1.power_off()
    assert not s1.status()
    remedies = [row["Steps"] for row in findings_in(s1.get("/v1/internal/federation-status"))]
    (argv,) = (step["Argv"] for steps in remedies for step in steps if step["Condition"] == GONE)
    s1.run(" ".join(argv[1:]))
    federation.until(s1.status)


@pytest.mark.nightly
@starts_from(client_in_secondary)
def test_two_primaries_are_named_as_such(federation: Federation, machines: list[Machine]) -> None:
    s1, t1, _ = machines
    with mock.patch.object(s1.agent.core.server.context.membership, "learn"):
        federation.cut([t1], [s1])
        federation.until(lambda: federation.promote("dc2", force=True))
        federation.heal()
        for server in (s1, t1):
            reason = finding(server, "two-primaries")["Reason"]
            assert "s1.dc1 follows dc1 (epoch 0)" in reason
            assert "t1.dc2 follows dc2 (epoch 1)" in reason
    federation.until(s1.status)


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_an_outdated_address_is_not_blamed_on_a_firewall(machines: list[Machine]) -> None:
    s1, t1, _ = machines
    old = s1.public_address
    with mock.patch.object(t1.agent.core.server.context.membership, "learn"):
        s1.move_gateway()
        reason = finding(s1, "gateways-differ")["Reason"]
        assert f"at {s1.public_address}:8443, but dc2 dials {old}:8443" in reason
        assert "firewall" not in s1.status().output


@starts_from(client_in_secondary)
def test_only_a_server_may_inspect_another_one(machines: list[Machine]) -> None:
    s1, t1, c2 = machines
    for machine, may in ((s1, True), (c2, False)):
        thief = Thief(machine)
        response = thief.call(t1, methods.STATUS_INSPECT, InspectRequest(), thief.identities[0])
        assert (response is not None) == may


@pytest.mark.ci
def test_the_remedy_for_a_deleted_gateway_token_works(federation: Federation) -> None:
    s1, gw = federation.add_datacenter("dc1", s1="server", gw="gateway")
    path = gw.config / "tokens/gateway"
    accessor = s1.get("/v1/acl/token/self", path.read_text().strip())["AccessorID"]
    s1.run(f"acl token delete -id {accessor}")
    federation.sleep(10)
    assert first_step(finding(s1, "machine-token")) == ("set-gateway-token", "dc1", ["gw"])
    path.write_text(json.loads((gw.data / "machine-tokens.json").read_text())["secrets"]["gateway"])
    gw.restart("gateway")
    federation.until(s1.status)


@pytest.mark.nightly
@starts_from(client_in_secondary)
def test_the_remedy_works_if_the_gateways_of_both_sides_have_moved(
    federation: Federation, machines: list[Machine]
) -> None:
    s1, t1, _ = machines
    s1.move_gateway()
    t1.move_gateway()
    federation.sleep(30)
    assert "set `primary_gateways`" in t1.status().output
    (t1.config / "local.hcl").write_text(f'primary_gateways = ["{s1.public_address}:8443"]')
    t1.restart()
    federation.until(s1.status)


@pytest.mark.ci
def test_a_sidecar_whose_token_a_restore_has_deleted_is_named(federation: Federation) -> None:
    s1, c1 = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    snapshot = federation.snapshot("dc1")
    api = Service(c1, "api")
    federation.until(s1.status)
    s1.run(f"snapshot restore {snapshot}")
    federation.until(lambda: "api-sidecar-proxy" in s1.status().output, 40)
    assert not s1.status()
    api.deploy()
    federation.until(s1.status)
