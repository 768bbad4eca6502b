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

from scripts.affected_tests import affected_tests
from tests.support.features import FEATURES, features_of

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = {path.relative_to(ROOT).parts[1] for path in ROOT.glob("tests/*/**/test_*.py")}
WITH_PEERS = {"interop", "e2e"}
MARKS = ("slow", "peer", "netns", "alone", "extended", "soak")


@functools.cache
def pytest_calls(goal: str) -> list[list[str]]:
    """Returns the arguments of each run of pytest in `make GOAL`."""
    script = subprocess.check_output(
        ["make", "--dry-run", *shlex.split(goal)],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        text=True,
    )
    return [shlex.split(call) for call in re.findall("-m pytest (.*)", script.replace("\\\n", ""))]


def runs(goal: str, folder: str, marks: set[str]) -> int:
    """Returns how often `make GOAL` runs a test of this folder that has these marks."""
    count = 0
    for arguments in pytest_calls(goal):
        paths = [word for word in arguments if word.startswith("tests/")]
        ignored = [word.partition("=")[2] for word in arguments if word.startswith("--ignore=")]
        is_within = Path("tests", folder).is_relative_to
        if any(map(is_within, paths or ["tests"])) and not any(map(is_within, ignored)):
            expression = dict(itertools.pairwise(arguments)).get("-m") or "True"
            count += eval(expression, {mark: mark in marks for mark in MARKS})
    return count


@pytest.mark.slow
@pytest.mark.parametrize("folder", sorted(FOLDERS - {"current", "kubernetes"}))
def test_a_test_runs_once_whatever_its_marks(folder: str) -> None:
    for chosen in itertools.product((False, True), repeat=len(MARKS)):
        marks = set(itertools.compress(MARKS, chosen))
        in_ci = runs("test", folder, marks) + runs("--assume-old=test ci", folder, marks)
        in_all = runs("test-all", folder, marks)
        assert in_ci == (0 if "extended" in marks else in_all), marks
        if "soak" in marks and folder in WITH_PEERS:
            assert (in_all, runs("soak", folder, marks)) == (0, 1), marks
        elif "soak" in marks:
            assert in_all == 0, marks
            assert runs("soak", folder, marks), marks
        else:
            assert in_all == 1, marks


def test_each_folder_of_quick_tests_is_in_one_shard() -> None:
    files = [path for top in ("sim", "unit") for path in ROOT.glob(f"tests/{top}/**/test_*.py")]
    folders = {str(path.parent.relative_to(ROOT / "tests")) for path in files}
    assert {runs("test", folder, set()) for folder in folders} == {1}


@pytest.mark.parametrize("folder", ["current", "kubernetes"])
def test_tests_of_programs_that_are_given_by_path_run_only_on_request(folder: str) -> None:
    assert not any(runs(goal, folder, set()) for goal in ("unit", "test-all", "soak"))


def test_make_test_has_a_federation_and_needs_neither_peers_nor_root() -> None:
    assert runs("test", "smoke", set()) == 1
    assert not any(runs("test", folder, set()) for folder in WITH_PEERS)
    assert not any(runs("test", folder, {mark}) for folder in FOLDERS for mark in ("peer", "netns"))


def test_every_file_has_a_feature_and_every_part_of_a_feature_has_a_file() -> None:
    files = [*ROOT.glob("tests/**/test_*.py"), *ROOT.glob("tests/*/soak_*.py")]
    paths = [str(path.relative_to(ROOT)) for path in files]
    assert [path for path in paths if not features_of(path)] == [], "see tests/features.toml"
    parts = itertools.chain.from_iterable(FEATURES.values())
    assert [part for part in parts if not any(part in path for path in paths)] == []


@pytest.mark.parametrize("goal", ["test-all", "soak"])
def test_a_feature_applies_to_every_run_of_pytest(goal: str) -> None:
    calls = pytest_calls(f"{goal} FEATURE=dns")
    assert {"--feature=dns" in arguments for arguments in calls} == {True}


@pytest.mark.slow
def test_make_check_finds_tests_by_import_by_name_and_by_the_files_that_they_read() -> None:
    expected = {
        "src/proconsul/raft/journal.py": "tests/unit/raft/test_journal.py",
        "src/proconsul/mesh/dataplane/calls.py": "tests/smoke/test_dataplane.py",
        "tests/unit/util/test_address.py": "tests/unit/util/test_address.py",
        "docs/architecture.md": "tests/unit/docs",
    }
    chosen = affected_tests([*expected, "tests/unit/test_deleted.py"])
    assert set(expected.values()) <= set(chosen)
    assert all((ROOT / path).exists() for path in chosen)
    assert len(chosen) < 30


def test_every_file_with_tests_has_a_name_that_is_collected() -> None:
    soak = {path for folder in WITH_PEERS for path in ROOT.glob(f"tests/{folder}/soak_*.py")}
    others = {path for path in ROOT.glob("tests/**/*.py") if not path.match("test_*")} - soak
    others -= set(ROOT.glob("tests/golden/*/record_*.py"))  # run by hand, to rewrite recordings
    assert [path for path in others if b"\ndef test_" in path.read_bytes()] == []
