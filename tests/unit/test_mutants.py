"""The switches of `scripts.mutants` plant the bugs that they describe, and change nothing else."""

import operator
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from scripts.mutants.switches import SOURCE, Switchboard
from scripts.mutants.targets import module_paths

RULE = "a and (b < c or c == 2)"
MUTATED = {
    "drop `and a`": "b < c or c == 2",
    "drop `and b < c or c == 2`": "a",
    "drop `or b < c`": "a and c == 2",
    "drop `or c == 2`": "a and b < c",
    "shift to `b <= c`": "a and (b <= c or c == 2)",
    "negate to `c != 2`": "a and (b < c or c != 2)",
}


@pytest.mark.parametrize("change", MUTATED)
def test_a_mutant_is_reached_by_every_input_whose_result_it_changes(
    change: str, tmp_path: Path
) -> None:
    (tmp_path / "rule.py").write_text(f"def rule(a, b, c):\n    return {RULE}\n")
    board = Switchboard(["rule.py"], tmp_path)
    module: dict[str, Any] = {"_switchboard": board}
    exec(*board.code.values(), module)
    assert [mutant.change for mutant in board.mutants] == list(MUTATED)
    mutant = board.mutants[list(MUTATED).index(change)]
    for a, b, c in product((False, True), range(3), range(3)):
        plain, mutated = (eval(text, {"a": a, "b": b, "c": c}) for text in (RULE, MUTATED[change]))
        board.active = None
        assert module["rule"](a, b, c) == plain
        assert mutant in board.take_reached() or mutated == plain
        board.active = mutant.number
        assert module["rule"](a, b, c) == mutated
        board.take_reached()


@pytest.mark.parametrize("sync", ["disk.sync_file(1)", "sync_directory(1)", "run(disk.fsync, 1)"])
def test_a_mutant_skips_a_sync_and_no_other_call(sync: str, tmp_path: Path) -> None:
    (tmp_path / "save.py").write_text(f"def save():\n    disk.write(0)\n    {sync}\n")
    board = Switchboard(["save.py"], tmp_path)
    calls: list[int] = []
    module: dict[str, Any] = {
        "_switchboard": board,
        "disk": SimpleNamespace(write=calls.append, sync_file=calls.append, fsync=calls.append),
        "sync_directory": calls.append,
        "run": operator.call,
    }
    exec(*board.code.values(), module)
    assert [mutant.change for mutant in board.mutants] == [f"skip `{sync}`"]
    module["save"]()
    assert (calls, board.take_reached()) == ([0, 1], board.mutants)
    board.active = 0
    module["save"]()
    assert calls == [0, 1, 0]


def test_the_listed_modules_exist() -> None:
    assert [path for path in module_paths() if not (SOURCE / path).exists()] == []
