"""Certificates in use are named in the log, measured, and warned of before they end."""

import logging
import time
from pathlib import Path

import pytest

from proconsul.agent.certificates import AGENT_METRIC, CertificateWatch, Use
from proconsul.settings.telemetry import CertificateTelemetry
from proconsul.telemetry.metrics import Metrics
from tests.support.certs import TestAuthority

HOUR_S = 3600.0


async def test_a_certificate_is_reported_from_its_renewal_to_its_expiry(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    authority = TestAuthority(tmp_path)  # whose certificates live 48 hours, 24 of them from now on
    pems = [Path(authority.issue(n, [n]).certificate).read_text() for n in ("first", "second")]
    metrics = Metrics()
    now = time.time()
    shown = [pems[0]]
    clock = [now]
    watch = CertificateWatch(metrics, lambda: clock[0])
    watch.uses.append(Use("agent TLS", AGENT_METRIC, "server", lambda: shown[0]))

    async def logged(at: float) -> list[str]:
        clock[0] = at
        caplog.clear()
        await watch.look()
        return [f"{record.levelname} {record.getMessage()}" for record in caplog.records]

    (line,) = await logged(now)
    assert line.startswith("INFO certificate in use: use=agent TLS subject=CN=first valid_until=20")
    assert f"{AGENT_METRIC.replace('.', '_')} 86" in metrics.prometheus()  # 24 hours in seconds
    assert await logged(now + HOUR_S) == []
    (line,) = await logged(now + 10 * HOUR_S)  # less than 40 % of its life is left
    assert line.startswith("WARNING certificate ends soon: use=agent TLS subject=CN=first")
    assert line.endswith("replace cert_file and key_file, then run `proconsul reload`")
    assert await logged(now + 11 * HOUR_S) == [], "once a day"
    assert watch.report()[0].ends_soon
    assert (problem := watch.report()[0].problem)
    assert problem.steps
    (line,) = await logged(now + 35 * HOUR_S)
    assert line.startswith("ERROR certificate has expired")

    shown[0] = pems[1]
    (line,) = await logged(now)
    assert "subject=CN=second" in line
    assert not watch.report()[0].ends_soon


@pytest.mark.parametrize(
    ("settings", "renews_itself", "levels"),
    [
        ({}, False, ["", "INFO", "WARNING", "ERROR", "ERROR"]),
        ({}, True, ["", "INFO", "WARNING", "ERROR", "ERROR"]),
        ({"exclude_auto_renewable": True}, False, ["", "INFO", "WARNING", "ERROR", "ERROR"]),
        ({"exclude_auto_renewable": True}, True, ["", "", "", "", "ERROR"]),
        ({"enabled": False}, False, ["", "", "", "", ""]),
    ],
)
async def test_the_configured_thresholds_choose_the_level(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    settings: dict[str, bool],
    renews_itself: bool,
    levels: list[str],
) -> None:
    caplog.set_level(logging.INFO)
    pem = Path(TestAuthority(tmp_path).issue("n", ["n"]).certificate).read_text()
    end = time.time() + 24 * HOUR_S
    thresholds = CertificateTelemetry(
        critical_threshold_days=7, warning_threshold_days=30, info_threshold_days=90, **settings
    )
    metrics = Metrics()
    times = (end - days * 24 * HOUR_S for days in (91, 89, 7.1, 6.9, -1))
    watch = CertificateWatch(metrics, times.__next__, thresholds)
    watch.uses.append(Use("agent TLS", AGENT_METRIC, "server", lambda: pem, lambda: renews_itself))
    for level in levels:
        caplog.clear()
        await watch.look()
        logged = [record.levelname for record in caplog.records if "in use" not in record.message]
        assert "".join(logged) == level
    assert ("cert_expiry" in metrics.prometheus()) == thresholds.enabled
