"""`federation status` and the matrix show each cause that a server can report in the same way."""

import re
import time
from collections.abc import Iterator
from copy import replace

import pytest

from proconsul.cli.federation.status import render
from proconsul.diagnostics.overview.findings import Freshness, problem_of
from proconsul.diagnostics.overview.matrix import Observation, compose
from proconsul.domain.diagnosis.causes import handshakes, health, replication, routes, storage
from proconsul.domain.diagnosis.causes.certificates import EXPIRES
from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    FindingRow,
    Severity,
    declared_in,
    sentence,
)
from proconsul.domain.diagnosis.held_certificates import CertificateRow
from proconsul.domain.federation.remedies import Step, investigate
from proconsul.federation.status.completion import of_health
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute, ProbeFinding
from proconsul.federation.status.reports import ProbeReport
from proconsul.federation.status.status_report import FederationStatus
from proconsul.util.clock import rfc3339
from tests.support.probe_report_support import failure, summary

HEALTHY = ProbedRoute(datacenter="dc2", reachable=True, round_trip_ms=1.0)
FUTURE = Cause("solar-flare", Component.LINK, Severity.CRITICAL, "It is new.", investigate("hide"))


OWN = replace(HEALTHY, datacenter="dc1", local=True)


def status_with(*probed: ProbedRoute, here: str = "dc1") -> FederationStatus:
    fields = summary(*probed, here=here)
    return FederationStatus(**fields, datacenter=here, leader=True, healthy=False, route="")


def observed(*probed: ProbedRoute, here: str = "dc1") -> Observation:
    return Observation(
        Freshness.LIVE, None, ProbeReport(**summary(*probed, here=here), gateways={})
    )


def with_finding(row: ProbeFinding) -> ProbedRoute:
    is_reachable = row.found_by is not FoundBy.CALL
    return replace(HEALTHY, datacenter=row.datacenter, reachable=is_reachable, findings=(row,))


def cut_primary(cause: Cause) -> ProbedRoute:
    return with_finding(failure("dc1", cause.code, fault=f"{cause.component}/dc1"))


def faulty_rows() -> Iterator[tuple[Cause, Severity, ProbedRoute]]:
    """Yields each cause with each origin and severity that a server can give it."""
    for cause in (*declared_in(vars(routes)), *handshakes.ALL, FUTURE):
        if cause is routes.OFFLINE:  # It never becomes a finding.
            continue
        fields = {
            "reason": "it fails",
            "remedy": cause.found().advice,
            "steps": (Step("hide"),) if cause is FUTURE else cause.found().remedy,
            "fault": f"{cause.component}/dc2",
        }
        for found_by, severity in (
            (FoundBy.CALL, Severity.CRITICAL),
            (FoundBy.ROUTE, Severity.CRITICAL),
            (FoundBy.ROUTE, Severity.WARNING),
        ):
            row = failure("dc2", cause.code, found_by, severity=severity, **fields)
            yield cause, severity, with_finding(row)
    for cause in (*declared_in(vars(health)), *declared_in(vars(storage)), FUTURE):
        yield cause, cause.severity, with_finding(of_health(cause.found(), "dc2", "dc2"))


def test_a_health_check_that_begins_with_a_name_blames_no_connection() -> None:
    probe = of_health(storage.DISK_LOW.found("s1 has little space"), "dc1", "dc1")
    assert problem_of(probe).reason == "The check finds: s1 has little space."


def test_a_name_cannot_add_a_command_to_a_remedy() -> None:
    advice = health.NAMESAKES.found(service="db; rm {node}").advice
    assert "services add 'db; rm {node}' -shared" in advice
    assert "-name 'db; rm {node}'`" in advice


def test_every_cause_has_the_same_severity_and_remedy_everywhere() -> None:
    healthy = observed(OWN, HEALTHY)
    for cause, severity, row in faulty_rows():
        status = status_with(OWN, row)
        advice = cause.found().advice
        (finding,) = status.shown()
        assert (finding.cause.code, finding.severity, finding.advice) == (
            cause.code,
            severity,
            advice,
        )

        printed = re.sub(r"\s+", " ", " ".join(render(status)))
        label = "fails" if severity.is_fault else severity.upper()
        assert f"{label} ({cause.code})" in printed
        assert f"what to do: {advice}" in printed

        own = observed(OWN, row)
        (shown,) = compose("dc1", {"dc1": own, "dc2": healthy}, 0.0).causes
        assert (shown.problem.cause, shown.state.severity) == (cause.code, severity)
        assert shown.problem.advice == sentence(advice)


@pytest.mark.parametrize(
    ("left_s", "severity"), [(3600, Severity.WARNING), (-1, Severity.CRITICAL)]
)
def test_a_certificate_is_a_fault_once_it_has_expired(left_s: int, severity: Severity) -> None:
    now_s = time.time()
    end = str(rfc3339(now_s + left_s))
    problem = FindingRow.of(EXPIRES.found(severity=severity))
    row = CertificateRow("agent TLS", "CN=s1", end, ends_soon=True, problem=problem)
    status = replace(status_with(OWN, HEALTHY), healthy=True).with_certificates((row,))
    assert [finding.severity for finding in status.shown()] == [severity]
    assert status.healthy is not severity.is_fault


def test_replication_that_fails_because_of_a_cut_has_no_remedy_of_its_own() -> None:
    behind = with_finding(of_health(replication.FAILS.found(), "dc2", "dc2"))
    assert "".join(render(status_with(OWN, behind))).count("what to do") == 1
    for cut in routes.CUTS:
        status = status_with(cut_primary(cut), behind, here="dc3")
        assert "".join(render(status)).count("what to do") == 1, cut.code


def test_no_cut_to_the_primary_hides_the_remedy_of_a_locked_out_machine() -> None:
    lockout = health.MACHINE_LOCKED_OUT.found(datacenter="dc2", node="c2")
    own = replace(with_finding(of_health(lockout, "dc2", "dc2")), local=True)
    for cut in routes.CUTS:
        views = {"dc1": Observation(), "dc2": observed(cut_primary(cut), own, here="dc2")}
        first, second = compose("dc2", views, 0.0).causes
        assert first.problem.cause == cut.code
        assert second.problem.advice == sentence(lockout.advice)
