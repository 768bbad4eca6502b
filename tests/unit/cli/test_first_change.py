"""The exercise of CONTRIBUTING.md, as its reader does it: a command with its test."""

import re
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli import main

PAGE = Path(__file__).resolve().parents[3] / "CONTRIBUTING.md"
BLOCK = re.compile(r"<!-- first change: (\w+) -->\n```python\n(.*?)```", re.DOTALL)


def test_the_first_change_passes_its_test(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    blocks = dict(BLOCK.findall(PAGE.read_text(encoding="utf-8")))
    names: dict[str, Any] = {}
    exec(blocks["test"], names)
    check = names["test_the_leaders_address_is_printed"]
    monkeypatch.delitem(main.COMMANDS, "leader", raising=False)  # a reader may be at step 4
    with pytest.raises(AssertionError):
        check(monkeypatch, capsys)

    (tmp_path / "leader.py").write_text(blocks["command"], encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    (entry,) = eval("{" + blocks["name"] + "}").values()
    monkeypatch.setitem(main.COMMANDS, "leader", (entry[0].removeprefix("."), entry[1]))
    capsys.readouterr()
    check(monkeypatch, capsys)
