"""`federation status` and the matrix show each cause that a server can report in the same way."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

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
from proconsul.federation.status.reports import Probe, ProbeReport
from proconsul.federation.status.status_report import (
    DatacenterRow,
    FederationStatus,
    ProblemRow,
    WarningRow,
)
from proconsul.federation.status.summary import findings_of
from proconsul.util.clock import rfc3339

HEALTHY = DatacenterRow(datacenter="dc2", reachable=True, round_trip_ms=1.0)
FUTURE = Cause("solar-flare", Component.LINK, Severity.CRITICAL, "It is new.", investigate("hide"))


def status_with(row: DatacenterRow) -> FederationStatus:
    own = replace(HEALTHY, datacenter="dc1", local=True)
    return FederationStatus(
        node="s1",
        primary_datacenter="dc1",
        datacenters=(own, row),
        datacenter="dc1",
        leader=True,
        healthy=False,
        route="",
    )


def faulty_rows() -> Iterator[tuple[Cause, Severity, DatacenterRow]]:
    """Yields each cause in each position of a report, with the severity that it has there."""
    for cause in (*declared_in(vars(routes)), *handshakes.ALL, FUTURE):
        if cause is routes.OFFLINE:  # It never becomes a finding.
            continue
        fields = {
            "cause": cause.code,
            "reason": "it fails",
            "remedy": cause.found().advice,
            "steps": (Step("hide"),) if cause is FUTURE else cause.found().remedy,
            "fault": f"{cause.component}/dc2",
        }
        yield cause, Severity.CRITICAL, replace(HEALTHY, reachable=False, **fields)
        yield (
            cause,
            Severity.CRITICAL,
            replace(HEALTHY, problems=(replace(ProblemRow(), **fields),)),
        )
        yield cause, Severity.WARNING, replace(HEALTHY, warnings=(replace(WarningRow(), **fields),))
    for cause in (*declared_in(vars(health)), *declared_in(vars(storage)), FUTURE):
        if cause.severity.is_fault:
            row = replace(HEALTHY, findings=(Probe.of_health(cause.found()),))
        else:
            row = replace(HEALTHY, warnings=(WarningRow.of_health(cause.found()),))
        yield cause, cause.severity, row


def test_a_health_check_that_begins_with_a_name_blames_no_connection() -> None:
    probe = Probe.of_health(storage.DISK_LOW.found("s1 has little space"))
    assert problem_of(probe).reason == "The check finds: s1 has little space."


def test_a_name_cannot_add_a_command_to_a_remedy() -> None:
    advice = health.NAMESAKES.found(service="db; rm {node}").advice
    assert "services add 'db; rm {node}' -shared" in advice
    assert "-name 'db; rm {node}'`" in advice


def test_every_cause_has_the_same_severity_and_remedy_everywhere() -> None:
    healthy = Observation(Freshness.LIVE, None, ProbeReport(status_with(HEALTHY), {}))
    for cause, severity, row in faulty_rows():
        status = status_with(row)
        advice = cause.found().advice
        (finding,) = findings_of(status)
        assert (finding.cause.code, finding.severity, finding.advice) == (
            cause.code,
            severity,
            advice,
        )

        printed = re.sub(r"\s+", " ", " ".join(render(status)))
        label = "fails" if severity.is_fault else severity.upper()
        assert f"{label} ({cause.code})" in printed
        assert f"what to do: {advice}" in printed

        own = replace(healthy, probe_report=ProbeReport(status, {}))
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
    status = replace(status_with(HEALTHY), healthy=True).with_certificates((row,), now_s)
    assert [finding.severity for finding in findings_of(status)] == [severity]
    assert status.healthy is not severity.is_fault


def test_replication_that_fails_because_of_a_cut_has_no_remedy_of_its_own() -> None:
    behind = replace(HEALTHY, findings=(Probe.of_health(replication.FAILS.found()),))
    assert "".join(render(status_with(behind))).count("what to do") == 1
    for cut in routes.CUTS:
        primary = DatacenterRow(
            datacenter="dc1", cause=cut.code, reason="it fails", fault=f"{cut.component}/dc1"
        )
        status = replace(status_with(behind), datacenter="dc3", datacenters=(primary, behind))
        assert "".join(render(status)).count("what to do") == 1, cut.code


def test_no_cut_to_the_primary_hides_the_remedy_of_a_locked_out_machine() -> None:
    lockout = health.MACHINE_LOCKED_OUT.found(datacenter="dc2", node="c2")
    own = replace(HEALTHY, local=True, findings=(Probe.of_health(lockout),))
    for cut in routes.CUTS:
        primary = DatacenterRow(
            datacenter="dc1", cause=cut.code, reason="it fails", fault=f"{cut.component}/dc1"
        )
        report = ProbeReport(replace(status_with(own), datacenters=(primary, own)), {})
        views = {"dc1": Observation(), "dc2": Observation(Freshness.LIVE, None, report)}
        first, second = compose("dc2", views, 0.0).causes
        assert first.problem.cause == cut.code
        assert second.problem.advice == sentence(lockout.advice)
