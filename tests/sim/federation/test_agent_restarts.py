"""An agent restarts while its Envoys and applications keep running (docs/design/calls.md)."""

import signal

import pytest

from proconsul.agent.services.resumption import AGE_S_MAX, REPORT_GRACE_S
from proconsul.mesh.envoy.resources import ENDPOINT, FILTER, LISTENER, ResourceSet
from proconsul.server.leadership.restart_grace import GRACE_S
from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.envoy import Envoy
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService, Service

pytestmark = pytest.mark.ci


def terminate(machine: Machine, number: int = signal.SIGTERM) -> None:
    machine.running["agent"].signals[number]()
    machine.federation.until(lambda: "agent" not in machine.running, 30)


def statuses(server: Machine, node: str) -> set[str]:
    return {row["Status"] for row in server.get(f"/v1/health/node/{node}")}


def three_sites(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.add_datacenter("dc3", u1="server,gateway", u2="server", u3="server", c3="client")
    federation["s1"].run("intention create web api")
    federation["s1"].put("/v1/config", {"Kind": "service-failover", "Name": "*", "Mode": "nearest"})


@pytest.mark.nightly
@pytest.mark.timeout(600)
@starts_from(three_sites)
@pytest.mark.parametrize(
    ("caller", "called"), [("c1", "c3"), ("s1", "u2"), ("u1", "t1"), ("t1", "c1")]
)
def test_a_slow_restart_of_any_agent_costs_no_call_to_an_only_instance(
    federation: Federation, monkeypatch: pytest.MonkeyPatch, caller: str, called: str
) -> None:
    web = AddedService(federation[caller], "web", ["api"])
    api = AddedService(federation[called], "api")
    federation.until(lambda: web.calls(api, "api"), 30)
    federation.sleep(15)
    removed: set[str] = set()
    apply = Envoy._apply

    def note_removals(envoy: Envoy, resources: ResourceSet) -> None:
        for url in (LISTENER, FILTER, ENDPOINT):
            removed.update(envoy.resources.of_type(url).keys() - resources.of_type(url).keys())
        apply(envoy, resources)

    monkeypatch.setattr(Envoy, "_apply", note_removals)
    on_the_path = {web.machine, api.machine}
    on_the_path |= {federation.of(machine.datacenter)[0] for machine in on_the_path}
    for machine in sorted(on_the_path, key=str):
        machine.running["agent"].signals[signal.SIGTERM]()
        for step in range(80):
            if step == 40:
                assert "agent" not in machine.running
                machine.start("agent")
            federation.sleep(0.5)
            assert web.calls(api, "api"), f"step {step} of the restart of {machine}"
        assert not {name for name in removed if ".server." not in name}, machine


def client_with_sidecar(federation: Federation) -> Machine:
    Service(federation["c1"], "api")
    federation.sleep(5)
    assert statuses(federation["s1"], "c1") == {"passing"}
    return federation["c1"]


@starts_from(server_and_client)
@pytest.mark.parametrize(
    ("setting", "meanwhile", "in_the_end"),
    [
        ("", {"passing"}, set()),
        ("leave_on_terminate = false", {"passing"}, {"passing", "critical"}),
        ("leave_on_terminate = true", set(), set()),
    ],
)
def test_an_agent_that_does_not_return_ends_as_configured(
    federation: Federation, setting: str, meanwhile: set[str], in_the_end: set[str]
) -> None:
    client = client_with_sidecar(federation)
    (client.config / "local.hcl").write_text(setting)
    client.run("reload")
    terminate(client)
    federation.sleep(GRACE_S - 5)
    assert statuses(federation["s1"], "c1") == meanwhile
    federation.sleep(20)
    assert statuses(federation["s1"], "c1") == in_the_end


@starts_from(server_and_client)
@pytest.mark.parametrize("event", ["leave", "interrupt", "no Envoy", "shutdown", "force-leave"])
def test_a_node_that_is_really_gone_is_not_waited_for(federation: Federation, event: str) -> None:
    client = client_with_sidecar(federation)
    if event == "no Envoy":
        client.stop("api")
    if event == "leave":
        client.run("leave")
    else:
        terminate(client, signal.SIGINT if event == "interrupt" else signal.SIGTERM)
    if event == "shutdown":
        client.power_off()
        federation.sleep(12)
    if event == "force-leave":
        federation.sleep(10)
        federation["s1"].run("force-leave c1")
    federation.sleep(1)
    assert not statuses(federation["s1"], "c1")


@starts_from(server_and_client)
@pytest.mark.parametrize(
    ("event", "status"), [("kill", "passing"), ("reboot", "critical"), ("long stop", "critical")]
)
def test_a_check_without_a_result_has_its_last_status_only_after_a_short_stop(
    federation: Federation, event: str, status: str
) -> None:
    client = client_with_sidecar(federation)
    silent = {"Name": "slow", "TCP": "192.0.2.1:80", "Interval": "10s", "Status": "passing"}
    client.put("/v1/agent/check/register", silent)
    federation.sleep(2)
    if event == "reboot":
        client.power_off()
    client.stop("agent")
    federation.sleep(AGE_S_MAX + 1 if event == "long stop" else 2)
    client.power_on()
    federation.sleep(4)
    checks = {row["CheckID"]: row["Status"] for row in federation["s1"].get("/v1/health/node/c1")}
    assert checks["slow"] == status
    federation.sleep(10)
    assert "critical" in statuses(federation["s1"], "c1")


@starts_from(server_and_client)
def test_statuses_resume_after_a_kill_although_their_file_is_old(federation: Federation) -> None:
    client = client_with_sidecar(federation)
    client.put("/v1/agent/check/register", {"Name": "app", "TTL": "1h", "Status": "passing"})
    federation.sleep(2 * AGE_S_MAX)
    resumed = client.agent._resumption.read()
    assert resumed.written_s < client.wall() - AGE_S_MAX
    client.stop("agent")
    federation.sleep(2)
    client.start("agent")
    for _ in range(40):
        federation.sleep(0.25)
        assert statuses(federation["s1"], "c1") == {"passing"}


@starts_from(server_and_client)
def test_a_sidecar_from_a_file_keeps_its_port(federation: Federation) -> None:
    client = client_with_sidecar(federation)
    definition = 'service { name = "db" port = 80 connect { sidecar_service {} } }'
    (client.config / "db.hcl").write_text(definition)
    client.run("reload")
    terminate(client)
    client.start("agent")
    federation.sleep(5)
    assert client.get("/v1/agent/service/db-sidecar-proxy")["Port"] == 21001


@starts_from(server_and_client)
def test_a_report_that_expired_during_a_restart_must_be_renewed_soon(
    federation: Federation,
) -> None:
    client = client_with_sidecar(federation)

    def critical() -> set[str]:
        checks = client.get("/v1/agent/checks")
        return {name for name, row in checks.items() if row["Status"] == "critical"}

    for name, ttl in (("silent", "25s"), ("renewed", "25s"), ("valid", "5m")):
        client.put("/v1/agent/check/register", {"Name": name, "TTL": ttl})
        client.put(f"/v1/agent/check/pass/{name}")
    federation.sleep(2)
    terminate(client)
    federation.sleep(25)
    client.start("agent")
    federation.sleep(4)
    assert not critical()
    client.put("/v1/agent/check/pass/renewed")
    federation.sleep(REPORT_GRACE_S + 1)
    assert critical() & {"silent", "renewed", "valid"} == {"silent"}
