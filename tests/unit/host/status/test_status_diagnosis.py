"""The rows and the advice of `status`, from observations that the tests write down."""

import re
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.client.models import AgentCheck, AgentMember, AgentService, ServiceEntry
from proconsul.diagnostics.overview.server_rows import Overview
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import (
    calls,
    health,
    intentions,
    machine,
    maintenance,
    peering,
    routes,
    snapshots,
)
from proconsul.domain.diagnosis.findings import Cause, FindingRow
from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.operator.scheduled_snapshots import SavedSnapshot, SnapshotsReport
from proconsul.federation.status.completion import of_health
from proconsul.federation.status.probed_route import ProbedRoute, ProbeFinding
from proconsul.federation.status.reports import ProbeSummary
from proconsul.host.entrance.probe import RefusedEntranceError, SilentEntranceError
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.status.advice import advise, remedy_on
from proconsul.host.status.diagnosis import diagnose
from proconsul.host.status.observations import (
    LocalMachine,
    MachineObservations,
    ObservedEntrance,
    ObservedLinks,
    ObservedRegistrations,
    ObservedService,
    ObservedSystem,
    ObservedTarget,
    ObservedUnit,
    ObservedUpstream,
    Unobserved,
)
from proconsul.host.status.rows import StatusRow
from proconsul.util.validity import Validity
from tests.support.probe_report_support import failure, summary

type Changes = dict[str, Any]

APP = LocalMachine(
    datacenter="dc2",
    node="app",
    address="10.0.0.1",
    roles=("client",),
    folder=Path("/etc/proconsul"),
)
API = DeclaredUpstream("api", "", 20000)
WEB = Definition("web", "web", port=80, check_path="", upstreams=(API,))
SIDECAR = {
    "ID": "web-sidecar-proxy",
    "Kind": "connect-proxy",
    "Proxy": {"DestinationServiceID": "web"},
}
SERVICES = {
    row["ID"]: AgentService.from_raw(row) for row in ({"ID": "web"}, SIDECAR, {"ID": "cron"})
}
HEALTHY = MachineObservations(
    machine=APP,
    system=ObservedSystem(now_s=50, data_dir=Path("/data"), certificate=Validity(0, 100)),
    agent=AgentMember(addr=APP.address),
    leader="10.0.0.2:8300",
    registrations=ObservedRegistrations(SERVICES, []),
    links=ObservedLinks(),
    services=[ObservedService(WEB)],
)
GAP = Unobserved("timeout")
BLOCKED = {"leader": GAP, "registrations": GAP, "links": GAP}


def system(**fields: Any) -> Changes:
    return {"system": replace(HEALTHY.system, **fields)}


def critical(*checks: tuple[str, str]) -> Changes:
    rows = [
        AgentCheck(check_id=name, service_id=owner, status="critical") for name, owner in checks
    ]
    return {"registrations": ObservedRegistrations(SERVICES, rows)}


def proxy(check_id: str = "up", status: str = "critical") -> ServiceEntry:
    checks = [{"CheckID": check_id, "Status": status}]
    return ServiceEntry.from_raw({"Node": {"Node": "n"}, "Service": SIDECAR, "Checks": checks})


def upstream(proxies: Any, *, is_allowed: bool = True, **fields: Any) -> Changes:
    """`api` is absent in our datacenter, and fails over to these proxies."""
    targets = [ObservedTarget("api", "dc2", []), ObservedTarget("api", "dc1", proxies, **fields)]
    access = CallAccess.ALLOWED if is_allowed else CallAccess.DENIED
    route = ObservedUpstream(targets, access, allowing_rule=("dc:dc2/web", "dc:dc1/api"))
    return {"services": [ObservedService(WEB, upstreams={API: route})]}


def links_with(*findings: ProbeFinding) -> ObservedLinks:
    route = ProbedRoute(datacenter="dc1", findings=findings)
    return ObservedLinks(ProbeSummary(**summary(route, here="dc2")))


def broken_link(cause: Cause) -> Changes:
    row = failure("dc1", cause.code, reason="it fails").with_steps(investigate("repair it"))
    return {"links": links_with(row)}


def advised_causes(changes: Changes) -> list[Cause]:
    """Returns the first cause of each numbered piece of advice."""
    first: dict[str, Cause] = {}
    for row, text in advise(APP, diagnose(replace(HEALTHY, **changes))).items():
        assert not re.search(r"<\w+>", text), "a placeholder was not filled"
        first.setdefault(text, row.finding.cause)
    return list(first.values())


UP = proxy(status="passing")
DRAINED = proxy("_service_maintenance:api")
ONE_FAULT = [
    (machine.AGENT_STOPPED, BLOCKED | {"agent": GAP}),
    (machine.ADDRESS_CHANGED, BLOCKED | {"agent": GAP} | system(lost_address="10.0.0.1")),
    (machine.ADDRESS_CHANGED, {"agent": AgentMember(addr="10.0.0.9")}),
    (machine.FENCED, BLOCKED | {"agent": GAP} | system(fence="a copy")),
    (machine.NO_SERVER, BLOCKED),
    (machine.CERTIFICATE_INVALID, BLOCKED | system(now_s=200)),
    (routes.NO_LEADER, BLOCKED | {"leader": ""}),
    (machine.NOT_CHECKED, {"links": GAP}),
    (machine.PORT_TAKEN, system(foreign_listeners={8500: 1000})),
    (machine.WITHOUT_SOCKETS, system(has_envoys_on_tcp=True)),
    (machine.INCIDENT, system(incidents={Path("/data/report"): "differs"})),
    (
        machine.UNIT_STOPPED,
        system(units=[ObservedUnit("Sidecar", "proconsul-sidecar@web", "failed")])
        | critical(("port", "web-sidecar-proxy")),
    ),
    (machine.ENVOY_UNPROTECTED, system(units=[ObservedUnit("Gateway", "unit", "active", None)])),
    (machine.ENTRANCE_SILENT, {"entrance": ObservedEntrance(SilentEntranceError("no banner"))}),
    (machine.ENTRANCE_REFUSED, {"entrance": ObservedEntrance(RefusedEntranceError("deleted"))}),
    (machine.NOT_CHECKED, {"entrance": ObservedEntrance(OSError("no host key"))}),
    (machine.SSH_ACCOUNTS_OPEN, {"entrance": ObservedEntrance(None, ["ada", "bob"], ["bob"])}),
    (machine.SSH_ACCOUNTS_LOCKED, {"entrance": ObservedEntrance(None, ["ada"])}),
    (machine.SERVICE_NOT_RESTORED, {"missing": [ServiceDeclaration("till", "till")]}),
    (machine.SERVICE_MISSING, {"registrations": ObservedRegistrations({}, [])}),
    (
        machine.PROXY_INCOMPLETE,
        {"registrations": ObservedRegistrations(SERVICES, [], {"p": ["left out"]})},
    ),
    (machine.SERVICE_TOKEN, {"services": [ObservedService(WEB, has_valid_token=False)]}),
    (machine.APPLICATION_EXPOSED, {"services": [ObservedService(WEB, outside_addresses=["::"])]}),
    (machine.NAME_UNDECIDED, {"services": [ObservedService(WEB, namesake_warning="twice")]}),
    (machine.APPLICATION_FAILS, critical(("up", "web"))),
    (machine.CHECK_FAILS, critical(("up", "cron"))),
    (machine.CHECK_FAILS, critical(("disk", ""))),
    (maintenance.NODE_MAINTENANCE, critical(("_node_maintenance", ""))),
    (maintenance.DRAINED, critical(("up", "web"), ("_service_maintenance:web", "web"))),
    (maintenance.DRAINED, critical(("_service_maintenance:web", "web")) | {"services": []}),
    (maintenance.SERVICE_MAINTENANCE, critical(("_service_maintenance:cron", "cron"))),
    (maintenance.STOPPING, critical(("_stopping:web-sidecar-proxy", "web-sidecar-proxy"))),
    (maintenance.DRAINED, upstream([DRAINED])),
    (calls.UNHEALTHY, upstream([DRAINED, proxy()])),
    (calls.NOT_REGISTERED, upstream([])),
    (calls.NO_SIDECAR, upstream([], instances=[UP])),
    (calls.CUT_OFF, upstream(GAP)),
    (calls.DATACENTER_SILENT, upstream(GAP) | {"links": ObservedLinks(has_leader={"dc1": False})}),
    (intentions.DENIED, upstream([UP], is_allowed=False)),
    (peering.NOT_IMPORTED, upstream([], peer="bank")),
    (peering.NO_PEER_GATEWAY, upstream([], instances=[UP], peer="bank")),
    (calls.UNHEALTHY_AT_PEER, upstream([UP], instances=[proxy()], peer="bank")),
]


@pytest.mark.parametrize(("cause", "changes"), ONE_FAULT, ids=[cause.id for cause, _ in ONE_FAULT])
def test_one_fault_gets_one_piece_of_advice(cause: Cause, changes: Changes) -> None:
    assert advised_causes(changes) == [cause]


@pytest.mark.parametrize(
    "changes",
    [
        {},
        upstream([DRAINED, UP]),
        upstream([proxy(status="warning")]),
        upstream([UP], is_allowed=False, peer="bank"),
    ],
)
def test_there_is_no_advice_while_calls_can_work(changes: Changes) -> None:
    assert advised_causes(changes) == []


def test_a_warning_stops_the_calls_to_an_instance_whose_weight_is_then_0() -> None:
    weightless = proxy(status="warning")
    weightless.raw["Service"] = SIDECAR | {"Weights": {"Passing": 1, "Warning": 0}}
    assert advised_causes(upstream([weightless])) == [calls.UNHEALTHY]


def test_a_warning_stops_the_calls_to_a_subset_with_only_passing() -> None:
    changes = upstream([proxy(status="warning")], only_passing=True)
    assert advised_causes(changes) == [calls.UNHEALTHY]


@pytest.mark.parametrize(
    ("access", "services", "expected"),
    [
        (CallAccess.DENIED, ["api"], [intentions.DENIED]),
        (CallAccess.DENIED, ["api", "admin"], []),
        (CallAccess.DEPENDS, ["api"], []),
    ],
)
def test_http_calls_are_denied_unless_some_request_may_pass(
    access: CallAccess, services: list[str], expected: list[Cause]
) -> None:
    targets = [ObservedTarget(name, "dc2", [UP]) for name in services]
    route = ObservedUpstream(targets, access, "http", allowing_rule=("web", "api"))
    assert advised_causes({"services": [ObservedService(WEB, upstreams={API: route})]}) == expected


def test_every_cause_that_cuts_a_link_explains_a_missing_upstream() -> None:
    for cause in set(routes.CUTS) - {routes.NO_LEADER}:
        for seen in (GAP, []):
            assert advised_causes(broken_link(cause) | upstream(seen)) == [cause]


def test_a_broken_link_shows_its_fault_and_not_an_unrelated_warning() -> None:
    copy = of_health(health.MACHINE_COPY.found(), "dc1", "dc1")
    links = links_with(copy, failure("dc1", routes.NO_LEADER.code, reason="no leader"))
    rows = diagnose(replace(HEALTHY, links=links))
    assert [row.state for row in rows if row.subject == "Link to dc1"] == ["no leader"]


def test_an_expired_root_explains_a_sidecar_that_does_not_listen() -> None:
    expired = routes.BRANCH_ROOT_EXPIRED.found("expired", datacenter=APP.datacenter)
    rows = diagnose(replace(HEALTHY, **critical(("listening", "web-sidecar-proxy"))))
    advice = advise(APP, [*rows, StatusRow.of("Datacenter", expired)])
    assert len(advice) == 2
    assert all("connect ca rotate" in remedy for remedy in advice.values())


def test_locked_ssh_accounts_name_the_next_step_and_do_not_fail_an_upgrade() -> None:
    rows = diagnose(replace(HEALTHY, entrance=ObservedEntrance(old_accounts=["carl"])))
    (advice,) = advise(APP, rows).values()
    assert "`proconsul setup -role ssh`" in advice
    assert not any(row.is_problem for row in rows)


def test_a_broken_link_does_not_hide_a_local_fault() -> None:
    changes = broken_link(routes.BEYOND_GATEWAY) | critical(("up", "web"))
    assert advised_causes(changes) == [machine.APPLICATION_FAILS, routes.BEYOND_GATEWAY]


def test_no_declared_remedy_silently_needs_a_token_that_the_machine_lacks() -> None:
    privileged = r"`proconsul (mesh|federation|intention|machines|peering|config|members|acl token)"
    seen = 0
    for cause in CAUSES:
        remedy = tuple(step for step in cause.remedy_for() if not step.peer)
        if re.search(privileged, text := remedy_on(APP, remedy)):
            seen += 1
            assert text.endswith("which this machine does not have"), cause
            assert "machine does not have" not in remedy_on(
                replace(APP, has_management_token=True), remedy
            )
    assert seen


def test_commands_suit_a_machine_with_a_directory_and_without_systemd() -> None:
    local = replace(APP, directory=Path("/srv/a b"), has_units=False)
    missing = local.found(machine.SERVICE_MISSING, "", "web", instance="web")
    assert (
        remedy_on(local, missing.remedy)
        == "on app, run `proconsul services add web -dir '/srv/a b'`"
    )
    assert "systemctl" not in remedy_on(local, local.found(machine.AGENT_STOPPED, "").remedy)


@pytest.mark.parametrize(
    ("name_ports", "own_port", "is_lacking"),
    [([20000], 8080, True), ([20000, 80], 8080, False), ([20000], 20000, False)],
)
def test_a_caller_that_was_added_first_learns_that_its_name_lacks_the_port(
    name_ports: list[int], own_port: int, is_lacking: bool
) -> None:
    aliases = tuple(("127.128.0.1", port) for port in name_ports)
    named = replace(API, host_names=("api.mesh.consul",), aliases=aliases)
    instance = ServiceEntry.from_raw({"Service": {"Port": own_port}})
    route = ObservedUpstream([ObservedTarget("api", "dc1", [proxy(status="passing")], [instance])])
    rows = diagnose(replace(HEALTHY, services=[ObservedService(WEB, upstreams={named: route})]))
    assert any(f"lacks the port {own_port}" in str(row) for row in rows) == is_lacking


def test_an_upstream_in_an_unknown_datacenter_may_be_a_typo() -> None:
    changes = upstream(Unobserved("the request to dc1 fails: No path to datacenter"))
    (advice,) = advise(APP, diagnose(replace(HEALTHY, **changes))).values()
    assert "that dc1 is the name of a datacenter" in advice


def test_a_server_is_not_sent_to_the_status_of_its_own_datacenter() -> None:
    server = replace(APP, roles=("server",))
    changes = upstream(Unobserved("the request to dc1 fails: No path to datacenter"))
    rows = diagnose(replace(HEALTHY, **changes))
    (of_client,) = advise(APP, rows).values()
    (of_server,) = advise(server, rows).values()
    assert "on a server of dc2, run `proconsul status`" in of_client
    assert of_server == (
        "check that dc1 is the name of a datacenter; on app, run `proconsul federation status"
        " -token-file /etc/proconsul/tokens/recovery`. If it was removed: invite it again, or remove"
        " the upstream"
    )


def test_plain_snapshots_are_a_warning_that_hides_no_failure() -> None:
    report = SnapshotsReport("s3://b", 3600, 30, SavedSnapshot("s3://b/file", "s1", "", 1, 1))

    def shown(*found: Cause) -> list[tuple[Cause, bool]]:
        advice = [FindingRow.of(cause.found()) for cause in found]
        rows = diagnose(
            replace(HEALTHY, snapshots=Overview("dc2", advice=advice, snapshots=report))
        )
        return [(row.finding.cause, row.is_problem) for row in rows if row.finding]

    assert shown(snapshots.UNENCRYPTED) == [(snapshots.UNENCRYPTED, False)]
    assert shown(snapshots.UNENCRYPTED, snapshots.FAIL) == [(snapshots.FAIL, True)]


def test_the_last_snapshot_is_not_said_to_be_in_a_new_store_that_has_none() -> None:
    report = SnapshotsReport("s3://b", 3600, 30, SavedSnapshot("/backups/file", "s1", "", 1, 1))
    rows = diagnose(replace(HEALTHY, snapshots=Overview("dc2", snapshots=report)))
    states = [row.state for row in rows if row.subject == "Snapshot"]
    assert states == ["up to date 0s ago, in /backups on s1"]
