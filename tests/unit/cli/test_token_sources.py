"""Where commands take their token from."""

from __future__ import annotations

from pathlib import Path

import pytest

from proconsul.cli.main import main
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
