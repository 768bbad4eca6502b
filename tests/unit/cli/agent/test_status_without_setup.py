"""The README's first agent, and `status` on a machine where `setup` has not run."""

import os
import re
import shlex
from pathlib import Path

import pytest

from proconsul import VERSION
from proconsul.cli.main import main
from proconsul.testing.agent import DevAgent

README = (Path(__file__).parents[4] / "README.md").read_text(encoding="utf-8")
WITH_ACLS = {"acl": {"enabled": True, "default_policy": "deny"}}
type Output = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def environment(proconsul_agent: DevAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in proconsul_agent.environment.items():
        monkeypatch.setenv(name, value)


def test_the_commands_of_the_readme_work_beside_a_development_agent(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    block = README.partition("$ proconsul agent -dev")[2].partition("```")[0]
    commands = re.findall(r"(?m)^\$ proconsul (.*)", block)
    assert commands[-1] == "status"
    for user in 0, 1000:
        monkeypatch.setattr(os, "geteuid", lambda user=user: user)
        for command in commands:
            assert main(shlex.split(command, comments=True)) == 0
        printed = capsys.readouterr()
        assert printed.err.startswith(f"==> proconsul {VERSION} runs at 127.0.0.1:")
        assert "are not checked" in printed.err
        assert "dc1 reports no fault" in printed.out


@pytest.mark.parametrize("proconsul_agent_config", [WITH_ACLS])
def test_an_agent_that_refuses_is_not_called_absent(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "")
    assert main(["status"]) == 2
    assert re.search(r"(?s)Permission denied.*Set CONSUL_HTTP_TOKEN", capsys.readouterr().err)

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    for name in "CONSUL_HTTP_ADDR", "PROCONSUL_HTTP_ADDR":
        monkeypatch.setenv(name, "127.0.0.1:1")
    assert main(["status"]) == 2
    assert "first run `proconsul setup`" in capsys.readouterr().err
