"""The switches of `scripts.mutants` plant the bugs that they describe, and change nothing else."""

from itertools import product
from pathlib import Path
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


def test_the_listed_modules_exist() -> None:
    assert [path for path in module_paths() if not (SOURCE / path).exists()] == []
