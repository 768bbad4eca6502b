"""Every test belongs to a target of the Makefile, and CI runs none twice."""

from __future__ import annotations

import functools
import itertools
import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = {path.relative_to(ROOT).parts[1] for path in ROOT.glob("tests/*/**/test_*.py")}
WITH_PEERS = {"interop", "e2e"}
MARKS = ("slow", "peer", "netns", "alone", "soak")


@functools.cache
def pytest_calls(goal: str) -> list[list[str]]:
    """Returns the arguments of each run of pytest in `make GOAL`."""
    script = subprocess.check_output(
        ["make", "--dry-run", *goal.split()], cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True
    )
    return [shlex.split(call) for call in re.findall("-m pytest (.*)", script.replace("\\\n", ""))]


def runs(goal: str, folder: str, marks: set[str]) -> int:
    """Returns how often `make GOAL` runs a test of this folder that has these marks."""
    count = 0
    for arguments in pytest_calls(goal):
        paths = [word for word in arguments if word.startswith("tests/")]
        if f"tests/{folder}" in paths or not (paths or f"--ignore=tests/{folder}" in arguments):
            expression = dict(itertools.pairwise(arguments)).get("-m") or "True"
            count += eval(expression, {mark: mark in marks for mark in MARKS})
    return count


@pytest.mark.parametrize("folder", sorted(FOLDERS - {"current", "kubernetes"}))
def test_a_test_runs_once_whatever_its_marks(folder: str) -> None:
    for chosen in itertools.product((False, True), repeat=len(MARKS)):
        marks = set(itertools.compress(MARKS, chosen))
        in_ci = runs("test", folder, marks) + runs("--assume-old=test test-all", folder, marks)
        assert in_ci == runs("test-all", folder, marks), marks
        if "soak" in marks and folder in WITH_PEERS:
            assert (in_ci, runs("soak", folder, marks)) == (0, 1), marks
        elif "soak" in marks:
            assert in_ci == 0, marks
            assert runs("soak", folder, marks), marks
        else:
            assert in_ci == 1, marks


@pytest.mark.parametrize("folder", ["current", "kubernetes"])
def test_tests_of_programs_that_are_given_by_path_run_only_on_request(folder: str) -> None:
    assert not any(runs(goal, folder, set()) for goal in ("unit", "test-all", "soak"))


def test_make_test_has_a_federation_and_needs_neither_peers_nor_root() -> None:
    assert runs("test", "smoke", set()) == 1
    assert not any(runs("test", folder, set()) for folder in WITH_PEERS)
    assert not any(runs("test", folder, {mark}) for folder in FOLDERS for mark in ("peer", "netns"))


def test_every_file_with_tests_has_a_name_that_is_collected() -> None:
    soak = {path for folder in WITH_PEERS for path in ROOT.glob(f"tests/{folder}/soak_*.py")}
    others = {path for path in ROOT.glob("tests/**/*.py") if not path.match("test_*")} - soak
    others -= set(ROOT.glob("tests/golden/*/record_*.py"))  # run by hand, to rewrite recordings
    assert [path for path in others if b"\ndef test_" in path.read_bytes()] == []
