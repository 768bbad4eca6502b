"""Every test belongs to a tier and to a feature, and CI runs none twice."""

import itertools
import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from scripts import benchmarks
from scripts.affected_tests import affected_tests
from scripts.tiers import all_tests, stages
from tests.support.features import FEATURES, features_of
from tests.support.tiers import REAL_PROCESSES

ROOT = Path(__file__).resolve().parents[2]
FILES = [str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")]
FOLDERS = sorted({f"{Path(path).parent}/" for path in FILES})
GIVEN_PROGRAMS = ("tests/current", "tests/kubernetes")
MARKS = ("ci", "nightly", "peer", "netns", "alone", "timed")


def runs(tier: Sequence[stages.Stage], folder: str, marks: set[str]) -> int:
    """Returns how often these stages run a test of this folder that has these marks."""
    count = 0
    for command in (command for stage in tier for queue in stage for command in queue.commands):
        arguments = command.arguments
        paths = tuple(word for word in arguments if word.startswith("tests/")) or ("tests/",)
        ignored = tuple(word[9:] for word in arguments if word.startswith("--ignore="))
        if "pytest" in arguments and folder.startswith(paths) and not folder.startswith(ignored):
            expression = dict(itertools.pairwise(arguments))["-m"]
            count += eval(expression, {mark: mark in marks for mark in MARKS})
    return count


def make(*arguments: str) -> str:
    environment = {"PATH": os.environ["PATH"]}
    return subprocess.check_output(["make", *arguments], cwd=ROOT, env=environment, text=True)


@pytest.mark.parametrize("needs", [set(), {"peer", "netns", "timed"}, {"alone"}])
def test_only_the_mark_of_its_tier_decides_where_a_test_runs(needs: set[str]) -> None:
    test = stages.of_test([])
    ci = stages.of_ci([])
    for folder in FOLDERS:
        for marks in ({"nightly"}, {"ci", "nightly"}):
            assert runs(test + ci, folder, marks | needs) == 0, folder
        if not folder.startswith(GIVEN_PROGRAMS):
            assert runs(test, folder, {"ci"} | needs) == 0, folder
            assert runs(ci, folder, {"ci"} | needs) == 1, folder
        if not folder.startswith(REAL_PROCESSES):
            assert (runs(test, folder, needs), runs(ci, folder, needs)) == (1, 0), folder


@pytest.mark.ci
def test_the_folders_that_ci_does_not_run_can_be_collected() -> None:
    collected = {case.file for case in all_tests.collect(GIVEN_PROGRAMS)}
    assert collected == {path for path in FILES if path.startswith(GIVEN_PROGRAMS)}


def test_every_file_has_a_feature_and_every_part_of_a_feature_has_a_file() -> None:
    assert [path for path in FILES if not features_of(path)] == [], "see tests/features.toml"
    parts = itertools.chain.from_iterable(FEATURES.values())
    assert [part for part in parts if not any(part in path for path in FILES)] == []


@pytest.mark.parametrize("goal", ["test", "ci", "test-all"])
def test_each_tier_takes_a_feature(goal: str) -> None:
    assert re.search(f"tiers {goal} +--feature=dns", make("--dry-run", goal, "FEATURE=dns"))


def test_the_help_fits_on_one_screen_and_names_every_target() -> None:
    lines = make("help").splitlines()
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 110
    targets = " ".join(re.findall(r"(?m)^\.PHONY: (.*)", (ROOT / "Makefile").read_text())).split()
    assert set(targets) - set(re.findall(r"[\w-]+", " ".join(lines))) == {"help"}


@pytest.mark.ci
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
    others = {path for path in ROOT.glob("tests/**/*.py") if not path.match("test_*")}
    others -= set(ROOT.glob("tests/golden/*/record_*.py"))  # run by hand, to rewrite recordings
    definition = re.compile(rb"\n(async )?def test_")
    assert [path for path in others if definition.search(path.read_bytes())] == []


def test_each_table_of_the_performance_page_has_a_benchmark() -> None:
    sections = benchmarks.SECTION.findall(benchmarks.PAGE.read_text())
    assert len(sections) > 10
    assert set(sections) <= {*benchmarks.BENCHMARKS, *benchmarks.ENDURANCE}


def test_a_benchmark_replaces_only_its_own_table() -> None:
    other = "<!-- b -->\n| kept |\n<!-- end -->"
    page = f"<!-- a -->\n| stale |\n<!-- end -->\n{other}"
    renewed = benchmarks.with_table(page, "a", "starting\n| new |\ndone\n", "*caption*")
    assert renewed == f"<!-- a -->\n\n| new |\n\n*caption*\n\n<!-- end -->\n{other}"
    with pytest.raises(SystemExit, match="no table"):
        benchmarks.with_table(page, "a", "starting\n", "*caption*")
