"""The screen of `mesh top`, and the output of `mesh scrape-config`."""

import sys
from unittest import mock

import pytest

from proconsul.cli.main import main
from proconsul.cli.mesh import top
from proconsul.cli.reports import decode_report
from proconsul.client import ApiError
from proconsul.diagnostics.traffic.report import MeasuredService, TrafficReport
from proconsul.domain.mesh.traffic import MeasuredCall

CALL = {
    "Source": "web", "SourceDatacenter": "dc1", "Destination": "db", "DestinationDatacenter": "",
    "DestinationPeer": "bank", "Protocol": "tcp", "Rate": 2, "Errors": 1, "Rejected": 0, "Open": 8,
    "Bytes": 41300, "P50": None, "P95": None, "P99": None,
}  # fmt: skip


def test_a_terminal_is_refreshed_and_never_keeps_old_figures(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    report = {
        "WindowSeconds": 2,
        "Calls": [CALL] * 30,
        "Measured": [{"Service": "web", "Datacenter": "dc1"}],
        "Gaps": [
            {"Datacenter": "dc2", "Cause": "unreachable", "Reason": "Offline.", "Remedy": "Wait."}
        ],
    }
    client = mock.Mock()
    client.mesh.traffic.side_effect = [
        mock.Mock(raw=report),
        ApiError("refused"),
        KeyboardInterrupt,
    ]
    monkeypatch.setattr(top, "connect", lambda _: client)
    monkeypatch.setattr(top, "REFRESH_S", 0)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("LINES", "20")
    assert main(["mesh", "top"]) == 0
    _, first, second = capsys.readouterr().out.split("\x1b[H\x1b[J")
    assert "db (peer bank) 2.0 conn/s 50.0% - - - - 8 open, 41.3 kB/s" in " ".join(first.split())
    assert (first.count("\n"), "20 more" in first, "dc2: Offline." in first) == (19, True, True)
    assert "-protocol http" in first
    assert second == "There are no current figures: refused\n"


def test_the_scrape_configuration_has_the_connection_but_not_the_token(
    capsys: pytest.CaptureFixture[str],
) -> None:
    flags = ["-http-addr=https://agent:8501", "-tls-server-name=localhost", "-token=secret"]
    assert main(["mesh", "scrape-config", *flags]) == 0
    text = capsys.readouterr().out
    assert 'targets: ["agent:8501"]' in text
    assert 'scheme: https\n    tls_config: {"server_name": "localhost"}' in text
    assert "secret" not in text
    assert main(["mesh", "scrape-config", "-http-addr=unix:///agent.sock"]) == 1


@pytest.mark.parametrize(("service", "is_doubted"), [("", False), ("API", False), ("apii", True)])
def test_a_mistyped_service_does_not_look_idle(service: str, is_doubted: bool) -> None:
    idle = TrafficReport(6, [], [MeasuredService("api", "dc1")], [])
    assert ("check the name" in top.render(idle, service)) == is_doubted


def test_a_response_of_the_gateway_itself_is_shown_with_its_status() -> None:
    call = decode_report({**CALL, "LocalReply": "rate-limit"}, MeasuredCall)
    report = TrafficReport(2, [call], [MeasuredService("web", "dc1")], [])
    assert "itself (429, rate limit)" in top.render(report)
