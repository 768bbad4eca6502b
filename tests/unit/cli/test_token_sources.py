"""Where commands take their token from."""

import os
from pathlib import Path

import pytest

from proconsul.cli import tokens
from proconsul.cli.main import main
from proconsul.client import ConnectionSettings
from tests.unit.cli.cli_support import fake_agent


def test_flags_override_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Consul #15274."""
    monkeypatch.chdir(tmp_path)
    for name in ("env-file", "flag-file"):
        Path(name).write_text(name, encoding="ascii")
    with fake_agent(monkeypatch) as agent:
        monkeypatch.setenv("CONSUL_HTTP_TOKEN", "env")
        monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", "env-file")
        for flags in ([], ["-token=flag"], ["-token=flag", "-token-file=flag-file"]):
            assert main(["reload", *flags]) == 0
    assert [token for *_, token in agent.requests] == ["env-file", "flag", "flag-file"]


@pytest.mark.skipif(os.geteuid() != 0, reason="the files must belong to root")
def test_root_stops_and_reloads_its_own_agent_with_the_recovery_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens/recovery").write_text("recovery")
    monkeypatch.setattr(tokens, "CONFIG_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(ConnectionSettings, "has_expected_listener", lambda *_: True)
    with fake_agent(monkeypatch) as agent:
        for command in ("leave", "reload", "leave -token=", "force-leave other"):
            assert main(command.split()) == 0
        monkeypatch.setattr(os, "geteuid", lambda: 1000)
        assert main(["leave"]) == 0
    sent = [token or "" for *_, token in agent.requests]
    assert sent == ["recovery", "recovery", "", "", ""]


@pytest.mark.skipif(os.geteuid() != 0, reason="the files must belong to root")
def test_federation_status_tries_the_recovery_token_if_root_has_none_and_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens/recovery").write_text("recovery")
    monkeypatch.setattr(tokens, "CONFIG_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(ConnectionSettings, "has_expected_listener", lambda *_: True)
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/internal/federation-status"] = 403, "Permission denied"
        for flags in ([], ["-token=given"]):
            assert main(["federation", "status", *flags]) == 2
    assert [token for *_, token in agent.requests] == ["", "recovery", "given"]
