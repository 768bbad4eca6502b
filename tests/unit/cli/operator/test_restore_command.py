"""`snapshot restore` asks on a terminal, and sends no choice to an agent that would ignore it."""

import io
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.domain.errors import AccessChoiceError
from tests.unit.cli.cli_support import Agent, fake_agent

TOKEN = {
    "Kind": "token",
    "Name": "0123456789",
    "Change": "added",
    "Details": "two\nlines",
    "GivesAccess": True,
}
REPORT = {"Compared": True, "Differences": [TOKEN]}
type Output = pytest.CaptureFixture[str]


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Agent]:
    monkeypatch.chdir(tmp_path)
    Path("old.snap").write_bytes(b"archive")
    with fake_agent(monkeypatch) as agent:
        agent.responses["PUT /v1/snapshot"] = (409, AccessChoiceError.MESSAGE)
        agent.responses["PUT /v1/snapshot/dry-run"] = (200, REPORT)
        yield agent


@pytest.mark.parametrize("answer", ["keep", "restore", "y", ""])
def test_a_terminal_shows_the_differences_and_sends_the_answer(
    agent: Agent, capsys: Output, monkeypatch: pytest.MonkeyPatch, answer: str
) -> None:
    def type_answer() -> str:
        assert "0123456789  two?lines" in capsys.readouterr().out
        agent.responses["PUT /v1/snapshot"] = (200, REPORT)
        return answer + "\n"

    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr(terminal, "readline", type_answer)
    monkeypatch.setattr("sys.stdin", terminal)
    status = main(["snapshot", "restore", "old.snap"])
    sent = [request[1:3] for request in agent.requests[2:]]
    if answer in ("keep", "restore"):
        assert (status, sent) == (0, [(f"/v1/snapshot?access={answer}", b"archive")])
    else:
        assert (status, sent) == (1, [])


@pytest.mark.parametrize("flag", ["-dry-run", "-access=keep"])
@pytest.mark.parametrize("response", [(404, ""), (500, 'unrecognized snapshot op "101"')])
def test_an_older_agent_or_leader_restores_nothing_for_a_flag_that_it_lacks(
    agent: Agent, capsys: Output, flag: str, response: tuple[int, str]
) -> None:
    agent.responses["PUT /v1/snapshot/dry-run"] = response
    assert main(["snapshot", "restore", flag, "old.snap"]) == 1
    assert [request[1] for request in agent.requests] == ["/v1/snapshot/dry-run"]
    assert "Nothing was restored" in capsys.readouterr().err


@pytest.mark.parametrize("flag", ["-access=", "-access=all"])
def test_an_unknown_choice_is_refused(agent: Agent, capsys: Output, flag: str) -> None:
    assert main(["snapshot", "restore", flag, "old.snap"]) == 1
    assert "-access must be keep or restore" in capsys.readouterr().err
    assert agent.requests == []
