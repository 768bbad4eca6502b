"""Plants small bugs in access, deletion and durability, and lists those that no quick test notices.

A mutant drops one operand of an `and` or an `or`, shifts an ordering (`<` to `<=`), negates another
comparison (`==`, `in`, `is`), or skips a flush or a sync. The first run traces the tests, which takes
minutes. Delete `build/mutants` after changing a condition or a helper of the tests.
"""

import argparse
import random
import sys
import tempfile
from collections.abc import Sequence

import pytest

from scripts.mutants.runner import MutantRunner
from scripts.mutants.switches import Mutant, Switchboard
from scripts.mutants.targets import QUICK, TEST_FOLDERS, module_paths


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m scripts.mutants", description=__doc__)
    parser.add_argument(
        "prefixes", nargs="*", help="only these places, such as acl/ or acl/resolver.py:90"
    )
    parser.add_argument("--sample", type=int, help="run only this many mutants, chosen at random")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**8), help="the seed of the sample"
    )
    parser.add_argument(
        "--cap", type=float, default=30.0, help="the seconds of tests for one mutant"
    )
    parser.add_argument(
        "--tests", nargs="+", default=TEST_FOLDERS, help="only these folders or files of tests"
    )
    options = parser.parse_args()
    board = Switchboard(module_paths())
    board.install()
    mutants = [
        mutant for mutant in board.mutants if str(mutant).startswith(tuple(options.prefixes) or "")
    ]
    if options.sample:
        print(f"Drawing {options.sample} of {len(mutants)} mutants with the seed {options.seed}")
        mutants = random.Random(options.seed).sample(mutants, min(options.sample, len(mutants)))
    plugin = MutantRunner(board, lambda runner: _report(runner, mutants, options.cap))
    with tempfile.TemporaryDirectory() as directory:
        arguments = [
            "-qq",
            "--tb=no",
            "--randomly-seed=1",
            f"--basetemp={directory}/t",
            "-m",
            QUICK,
        ]
        return pytest.main([*arguments, *options.tests], plugins=[plugin])


def _report(runner: MutantRunner, mutants: Sequence[Mutant], cap_s: float) -> None:
    noticed = 0
    for mutant in mutants:
        outcome = runner.run(mutant, cap_s)
        noticed += outcome.is_noticed
        verdict = "noticed " if outcome.is_noticed else "SURVIVED"
        print(f"{verdict} {mutant} ({outcome.detail})", flush=True)
    print(f"The quick tests noticed {noticed} of {len(mutants)} mutants.")


if __name__ == "__main__":
    sys.exit(main())
