"""A flag that forces something or widens a deletion is off with `=false`."""

import json
from pathlib import Path

import pytest

from proconsul.cli.main import main
from tests.unit.cli.cli_support import fake_agent


@pytest.mark.parametrize(
    ("command", "flag"),
    [
        ("kv delete", "recurse"),
        ("force-leave", "prune"),
        ("federation promote", "force"),
        ("federation remove", "force"),
    ],
)
def test_a_false_flag_is_not_sent(monkeypatch: pytest.MonkeyPatch, command: str, flag: str) -> None:
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/operator/federation/promote/a"] = (409, "refused")
        for value in ("true", "false", "0", "no"):
            agent.requests.clear()
            main([*command.split(), f"-{flag}={value}", "a"])
            assert (f"{flag}=" in str(agent.requests)) == (value == "true")


def test_a_false_flag_overrides_the_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (file := tmp_path / "ca.json").write_text('{"ForceWithoutCrossSigning": true}')
    flags = [f"-config-file={file}", "-force-without-cross-signing=false"]
    with fake_agent(monkeypatch) as agent:
        assert main(["connect", "ca", "set-config", *flags]) == 0
    assert json.loads(agent.requests[-1][2]) == {"ForceWithoutCrossSigning": False}
