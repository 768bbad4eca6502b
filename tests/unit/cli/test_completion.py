"""Completion by the protocol of bash's `complete -C`."""

import pytest

from proconsul.cli.main import main


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("proconsul ke|", "keygen keyring"),
        ("consul kv |", "delete export get import put"),
        ("proconsul  acl token c| -id 1", "clone create"),
        ("proconsul kv get -stale -rec|", "-recurse"),
        ("proconsul connect envoy -expose|", "-expose-servers"),
        ("proconsul snapshot restore |", ""),
        ("proconsul nonsense -|", ""),
        ("proconsul|", ""),
    ],
)
def test_the_word_at_the_cursor_is_completed_and_nothing_runs(
    line: str, expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COMP_LINE", line.replace("|", ""))
    monkeypatch.setenv("COMP_POINT", str(line.index("|")))
    assert main(["version"]) == 0
    assert capsys.readouterr().out.splitlines() == expected.split()
