"""`make release-check` covers the long targets, and reports as passed only what has passed."""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from scripts.release_check import gate, performance, rotation
from scripts.release_check.parts import ROOT, Part, all_parts
from scripts.release_check.results import PUBLISHED, PartRun, Verdict, verdict_of
from scripts.release_check.runner import ReleaseCheck
from tests.support.features import FEATURES, features_of
from tests.unit.test_make_targets import pytest_calls

MAKEFILE = f"""
good:
\ttrue
bad:
\tfalse
edit:
\ttouch new
tests:
\tPYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PYTHONPATH={ROOT} {sys.executable} -B -m pytest -p no:cacheprovider \
  -p scripts.release_check.plugin --release-run=$(RELEASE_RUN) test_a.py test_b.py
"""
TESTS = """
import os, pytest
def test_good(): pass
def test_teardown(request): request.addfinalizer(lambda: os.stat("fix"))
def test_skip(): pytest.skip("no peer")
def test_interrupt():
    if not os.path.exists("fix"): raise KeyboardInterrupt
"""
GOOD = Part("good", "good")


def commit(root: Path, files: dict[str, str]) -> None:
    for name, content in files.items():
        (root / name).write_text(content)
    script = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm change"
    subprocess.run(["sh", "-c", script], cwd=root, check=True)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    tests = {"test_a.py": TESTS, "test_b.py": "import pytest\ndef test_skip(): pytest.skip()"}
    commit(tmp_path, {"Makefile": MAKEFILE, ".gitignore": "build", **tests})
    return tmp_path


def test_a_result_holds_only_for_its_commit_and_a_clean_tree(root: Path) -> None:
    assert ReleaseCheck(root).run(GOOD)
    assert not ReleaseCheck(root).run(GOOD)
    commit(root, {"fix": ""})
    assert not ReleaseCheck(root, "missing").run(GOOD)
    check = ReleaseCheck(root)
    assert check.run(GOOD)
    check.run(editing := Part("edit", "edit"))
    assert verdict_of(check.runs(editing)) == Verdict.INVALID
    with pytest.raises(SystemExit, match="git status"):
        check.run(GOOD)


def test_a_part_without_its_input_is_not_run(root: Path) -> None:
    check = ReleaseCheck(root)
    check.run(part := Part("good", "good", inputs={"CONSUL": "NOT_GIVEN"}))
    assert "were not run\n\n- `good`" in check.write_page([part]).read_text()


def test_two_shells_do_not_run_the_same_part(root: Path) -> None:
    second = ReleaseCheck(root, "again")
    assert ReleaseCheck(root, "again").run(GOOD)
    assert not second.run(GOOD)
    with (second.directory / "good.lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert not ReleaseCheck(root, "again").run(GOOD)


def test_a_failure_ends_the_gate_and_the_next_attempt_begins_anew(root: Path) -> None:
    first = Part("first", "good")
    last = Part("last", "good")
    check = ReleaseCheck(root, "again")
    assert not gate.run_gate(check, [first, Part("second", "bad"), last], ())
    assert not check.runs(last)
    check = ReleaseCheck(root, "again")
    assert gate.run_gate(check, [first, Part("second", "good"), last], ())
    assert len(check.runs(first)) == 2
    page = check.write_page([first]).read_text()
    assert "because `second` did not pass.\n- " in page
    assert f"**passed on {check.runs(last)[0].commit}**" in page


def test_a_failure_among_concurrent_parts_ends_the_gate(root: Path) -> None:
    beside = Part("gate/current", "good")
    check = ReleaseCheck(root, "again")
    assert not gate.run_gate(check, [Part("gate/soak", "bad"), beside, GOOD], ())
    assert check.runs(beside)
    assert not check.runs(GOOD)


def test_the_gate_needs_its_inputs_and_a_passed_test_of_each_proof(root: Path) -> None:
    check = ReleaseCheck(root, "again")
    with pytest.raises(SystemExit, match="NOT_GIVEN="):
        gate.run_gate(check, [GOOD, Part("b", "good", inputs={"CONSUL": "NOT_GIVEN"})], ())
    assert not check.runs(GOOD)
    assert not gate.run_gate(check, [GOOD], ["test_a.py"])


def test_the_gate_has_main_proofs_of_every_feature() -> None:
    assert gate.PROOFS.keys() == FEATURES.keys()
    for feature, names in gate.PROOFS.items():
        assert names
        for path in (f"tests/{name}" for name in names):
            assert (ROOT / path).exists()
            assert feature in features_of(path), path
    selected = [path for part in gate.gate_parts() for path in part.files]
    assert sorted(selected) == sorted(gate.proof_files())


PAGE = """
| `recent` | abc | 2020-01-05 10:00 | 1.0 | passed |  |
| `continued` | abc | 2020-01-03 10:00 | 0.5 | failed | 9 passed, 1 failed |
| `continued` | abc | 2020-01-06 10:00 | 0.1 | passed | 1 passed, 9 passed earlier |
| `old` | abc | 2020-01-02 10:00 | 1.0 | passed | SIZE=7, SEED=0 |
| `old` | abc | 2020-01-07 10:00 | 0.1 | unfinished |  |
| `long` | abc | 2020-01-01 10:00 | 60.0 | passed |  |
| `long` | abc | 2020-01-01 12:00 | 0.1 | failed |  |
"""


def test_the_page_says_which_parts_are_older(root: Path) -> None:
    (root / PUBLISHED).parent.mkdir(parents=True)
    commit(root, {PUBLISHED: PAGE})
    check = ReleaseCheck(root)
    recent, old, new = (Part(name, "good") for name in ("recent", "old", "new"))
    check.run(recent)
    page, older = check.write_page([recent, old, new]).read_text().split("## Older parts")
    assert "3 parts: 1 passed; 1 not run; 1 older." in page
    assert {line.split("`")[1] for line in older.splitlines() if "`" in line} == {"old"}


def test_the_oldest_parts_that_fit_run_first_and_other_checkouts_continue(
    root: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    names = ("recent", "continued", "old", "long", "new")
    parts = [Part(name, "good", sizes=("SIZE", "SEED")) for name in names]
    (root / PUBLISHED).parent.mkdir(parents=True)
    commit(root, {PUBLISHED: PAGE})
    check = ReleaseCheck(root, "again")

    def clock() -> float:
        return 60.0 * sum(len(check.runs(part)) for part in parts)

    def run_for(minutes: float) -> list[str]:
        return [part.name for part in rotation.run_oldest(check, parts, minutes, clock)]

    assert run_for(2.5) == ["new", "old"]
    assert "long: left out, needs 61 minutes" in capsys.readouterr().out
    (run,) = check.runs(parts[2])
    assert run.conditions["SIZE"] == "7"
    assert run.conditions["SEED"] != "0"
    check = ReleaseCheck(root, "again")
    assert run_for(1) == ["continued"]
    page = rotation.write_extended_page(check, parts).read_text()
    commit(root, {PUBLISHED: page})
    assert rotation.extended_page(check, parts) == page
    shutil.rmtree(check.directory)
    assert run_for(1.5)[0] == "recent"


def test_the_published_page_tells_when_its_parts_ran() -> None:
    page = (ROOT / PUBLISHED).read_text()
    passed = {line.split("`")[1] for line in page.splitlines() if "| passed" in line}
    assert set() < passed <= rotation.last_runs(page).keys()


@pytest.mark.slow
def test_a_rerun_leaves_out_passed_tests_and_the_page_keeps_the_failure(root: Path) -> None:
    part = Part("a", "tests", ("test_a.py",))
    ReleaseCheck(root).run(part)
    commit(root, {"fix": ""})
    check = ReleaseCheck(root, "failed")
    check.run(part)
    first, second = check.runs(part)
    assert (first.verdict, second.verdict) == (Verdict.FAILED, Verdict.SKIPS)
    assert [*second.tests("passed")] == ["test_a.py::test_teardown", "test_a.py::test_interrupt"]
    page = check.write_page([part]).read_text()
    assert f"test_teardown` failed on {first.commit}, and then passed on {second.commit}" in page
    assert "test_skip` (no peer)" in page
    assert "test_b" not in page


@pytest.mark.slow
def test_a_part_whose_tests_are_all_skipped_is_not_run(root: Path) -> None:
    check = ReleaseCheck(root)
    check.run(part := Part("b", "tests", ("test_b.py",)))
    assert [run.verdict for run in check.runs(part)] == [Verdict.NOT_RUN]


@pytest.mark.slow
def test_the_parts_have_each_command_and_file_of_the_long_targets_once() -> None:
    parts = all_parts()
    assert len({part.name for part in parts}) == len(parts)
    goals = {part.arguments.partition(" MARKS=")[0] for part in parts if not part.inputs}
    calls = [
        pytest_calls(f"{goal} SEED=1") for goal in goals if not goal.startswith("fresh-debian")
    ]
    assert max(map(len, calls)) == 1
    assert sorted(call for own in calls for call in own) == sorted(
        pytest_calls("test-all soak SEED=1")
    )
    by_mark = ("soak-marked", "e2e-alone")
    files = Counter(path for part in parts if part.arguments not in by_mark for path in part.files)
    files |= Counter({path for part in parts if part.arguments in by_mark for path in part.files})
    for pattern in (
        "e2e/**/test_*.py",
        "interop/**/test_*.py",
        "current/**/test_*.py",
        "**/soak_*.py",
    ):
        assert {files[str(path.relative_to(ROOT))] for path in ROOT.glob(f"tests/{pattern}")} == {1}


def performance_page(results: Path, *runs: tuple[Verdict, dict[str, str]]) -> str:
    for number, (verdict, conditions) in enumerate(runs, 1):
        directory = results / f"bench/a/{number:03}"
        directory.mkdir(parents=True)
        (directory / "log").write_text(f"progress\n| run {number} |\n")
        PartRun(directory, f"c{number}", 0, conditions, verdict=verdict).save()
    return performance.fill("<!-- bench/a -->\n| stale |\n<!-- end -->", results, "2 cores")


def test_the_performance_page_has_the_last_quiet_table_and_a_later_failure(tmp_path: Path) -> None:
    quiet = (Verdict.PASSED, {"Consul": "v1.16.4"})
    busy = (Verdict.PASSED, {"machine": "busy"})
    page = performance_page(tmp_path, quiet, quiet, (Verdict.FAILED, {}), busy)
    assert page.split("\n\n")[1:-1] == [
        "| run 2 |",
        "*`bench/a`: commit c2, 1970-01-01, Consul v1.16.4. 2 cores.*",
        "**The last run of `bench/a` failed, on commit c3.**",
    ]


def test_the_performance_page_drops_a_table_without_a_result(tmp_path: Path) -> None:
    page = performance_page(tmp_path, (Verdict.UNFINISHED, {}))
    assert page.split("\n\n")[1:-1] == ["*`bench/a` has not been measured for this release.*"]


@pytest.mark.slow
def test_the_performance_page_has_a_section_for_each_benchmark() -> None:
    groups = ("bench/", "sizing/", "hold", "endurance")
    benchmarks = [part.name for part in all_parts() if part.name.startswith(groups)]
    assert sorted(performance.SECTION.findall(performance.PAGE.read_text())) == sorted(benchmarks)


def test_the_performance_page_keeps_the_table_of_a_part_that_has_not_run(tmp_path: Path) -> None:
    assert "| stale |" in performance_page(tmp_path)
