"""The arguments, the output and the exit status of `mesh why`."""

import pytest

from proconsul.cli.main import main
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict
from proconsul.domain.golang.json import to_json
from tests.unit.cli.cli_support import fake_agent


@pytest.mark.parametrize(("verdict", "status"), [("fails", 1), ("unknown", 2), ("depends", 3)])
def test_the_problem_comes_last_and_sets_the_exit_status(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], verdict: str, status: int
) -> None:
    hop = Hop(
        "source",
        "dc2",
        Verdict(verdict),
        reason="It is down.",
        cause="proxy-down",
        remedy="start it",
        details=("\x1b[2J",),
    )
    report = Report("web", "api", "dc2", hop.verdict, hop, (Path("api", hop.verdict, (hop,)),))
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/internal/mesh/why"] = (200, to_json(report))
        assert main(["mesh", "why", "web", "api", "-datacenter", "dc2"]) == status
    text = capsys.readouterr().out
    assert "dc=dc2" in agent.requests[0][1]
    assert text.endswith("  source in dc2 (proxy-down): It is down.\n  what to do: Start it.\n")
    assert "\x1b" not in text


@pytest.mark.parametrize(
    "arguments", ["web", "web api db", "web api -bogus", "-format xml web api"]
)
def test_wrong_arguments_show_the_usage(arguments: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mesh", "why", *arguments.split()]) == 2
    assert "Usage: " in capsys.readouterr().err
