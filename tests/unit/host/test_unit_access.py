"""`setup` refuses an installation that its units could not run, such as the default one of uv or pipx."""

import sys
from pathlib import Path

import pytest

from proconsul.host import unit_access
from proconsul.util.command_errors import CommandError


@pytest.mark.parametrize(
    ("program", "python", "code", "reason"),
    [
        ("/home/ann/bin/proconsul", "/bin/sh", "/bin/sh", "bin/proconsul is in a home directory"),
        ("/bin/sh", "/root/uv/python", "/bin/sh", "uv/python is in a home directory"),
        ("/bin/sh", "/bin/sh", "/tmp/clone/code.py", "code.py is in a temporary directory"),
    ],
)
def test_the_error_names_the_part_that_the_sandbox_hides(
    monkeypatch: pytest.MonkeyPatch, program: str, python: str, code: str, reason: str
) -> None:
    monkeypatch.setattr(sys, "executable", python)
    monkeypatch.setattr("proconsul.__file__", code)
    with pytest.raises(CommandError, match=reason):
        unit_access.check_installation(program)


def test_a_private_directory_is_refused(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    assert "has the mode 7" in str(unit_access.why_private(str(tmp_path / "proconsul")))


def test_an_envoy_that_only_the_shell_finds_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unit_access, "_UNIT_PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    with pytest.raises(CommandError, match="/srv/envoy is not on systemd's PATH"):
        unit_access.check_envoy("/srv/envoy")
