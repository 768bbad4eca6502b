"""The tiers report as passed only what has passed, and `make test-all` resumes.

See scripts/tiers/__init__.py.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.tiers import plan, stages
from scripts.tiers.admission import INTERVAL_S, CpuAdmission, CpuTicks, parse_ticks
from scripts.tiers.estimate import estimate_s
from scripts.tiers.plan import Batch, Case, Duration, Lane
from scripts.tiers.processes import PYTEST, Command, Queue
from scripts.tiers.results import Result
from scripts.tiers.summary import Summary

ROOT = Path(__file__).resolve().parents[2]
FEW_PLUGINS = {
    "PYTHONPATH": str(ROOT),
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    "PYTEST_PLUGINS": "pytest_timeout,tests.support.tiers,tests.support.required",
}
TESTS = """
import os, pathlib, signal, time, pytest
pytestmark = [pytest.mark.nightly, pytest.mark.peer]

def test_good():
    with open("build/runs", "a") as file:
        file.write("x")

def test_teardown(request):
    request.addfinalizer(lambda: os.stat("fix"))

@pytest.mark.given("CONSUL")
def test_later_consul(): pass

def test_interrupt():
    if not os.path.exists("build/interrupted"):
        pathlib.Path("build/interrupted").touch()
        os.kill(os.getppid(), signal.SIGTERM)
        time.sleep(600)

def test_crash():
    if not os.path.exists("fix"):
        os._exit(0)
"""


def commit(files: dict[str, str]) -> str:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=0"]
    for arguments in (["init", "-q"], ["add", "."], ["commit", "-qm", f"Add {', '.join(files)}"]):
        subprocess.run([*git, *arguments], check=True)
    return subprocess.check_output(["git", "rev-parse", "HEAD"], text=True)[:10]


def run_all(*arguments: str) -> tuple[int, str]:
    """Runs the command of `make test-all` in the current directory."""
    environment = {"PATH": os.environ["PATH"], **FEW_PLUGINS, "PROCONSUL_REQUIRE_PEERS": "1"}
    command = [sys.executable, "-m", "scripts.tiers", "test-all", *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture
def first_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    ignored = "build\n__pycache__\n.pytest_cache\n"
    files = {".gitignore": ignored, "pytest.ini": "", "tests/durations.tsv": ""}
    return commit(files | {"tests/e2e/test_a.py": TESTS})


@pytest.mark.ci
def test_a_run_resumes_after_an_interrupt_and_after_a_fix(first_commit: str) -> None:
    status, output = run_all()
    assert status == 1
    assert output.endswith("1 passed, 1 failed, 1 skipped, 2 not run\n")

    status, output = run_all()
    assert status == 1
    assert f"1 of 5 tests have passed on {first_commit}, and are left out" in output
    assert "- needs `make test-all CONSUL=path`\n    - `tests/e2e/test_a.py::test_later" in output
    assert "test_teardown`: FileNotFoundError" in output
    assert "test_crash`: pytest ended with status 0" in output

    fix = commit({"fix": ""})
    assert "0 of 5 tests have passed" in run_all("--estimate")[1]
    status, output = run_all(f"--since={first_commit}")
    assert status == 0
    assert f"- {fix} Add fix (2 passed)" in output
    assert f"test_teardown` failed on {first_commit}, and passed on {fix}" in output
    assert Path("build/runs").read_text() == "x"
    output = run_all(f"--since={first_commit}", "--summary", "-k", "good")[1]
    assert f"passed on {fix}, only for `-k good`: 1 passed" in output

    Path("fix").write_text("not committed")
    assert f"0 of 5 tests have passed on {fix}+changes." in run_all("--estimate")[1]


@pytest.mark.ci
@pytest.mark.usefixtures("first_commit")
@pytest.mark.parametrize(
    ("folder", "marks", "complaint"),
    [
        ("unit", "pytest.mark.netns", "needs root or a peer"),
        ("unit", "pytest.mark.peer", "needs root or a peer"),
        ("interop", "", "needs root or a peer"),
        ("unit", "pytest.mark.ci, pytest.mark.given('CONSUL')", "needs a program that CI lacks"),
        ("current", "pytest.mark.ci", "needs a program that CI lacks"),
    ],
)
def test_a_tier_that_cannot_run_a_test_is_refused(folder: str, marks: str, complaint: str) -> None:
    commit(
        {f"tests/{folder}/test_b.py": f"import pytest\npytestmark = [{marks}]\ndef test_b(): ..."}
    )
    status, output = run_all("--estimate")
    assert status == 1
    assert f"test_b.py::test_b {complaint}" in output


@pytest.mark.ci
@pytest.mark.usefixtures("first_commit")
def test_a_repetition_runs_only_on_request() -> None:
    main = "import pytest\npytestmark = pytest.mark.ci\ndef test_main(): ...\n"
    further = "@pytest.mark.explore\ndef test_further(): assert 0"
    commit({"tests/interop/test_b.py": main + further})
    status, output = run_all("tests/interop")
    assert status == 0
    assert output.endswith(": 1 passed, 0 failed, 0 skipped, 0 not run\n")
    status, output = run_all("tests/interop", "--repetitions")
    assert status == 1
    assert "test_further`: assert 0" in output
    assert "test_main" not in output


def test_a_failing_stage_hides_no_later_one(capsys: pytest.CaptureFixture[str]) -> None:
    statuses = {"first": 1, "second": 0, "third": 5}
    commands = [
        Command(name, ["sh", "-c", f"echo {name} ran; exit {n}"]) for name, n in statuses.items()
    ]
    assert stages.run("ci", [[Queue([command])] for command in commands]) == 1
    output = capsys.readouterr().out
    assert "third ran" in output
    assert output.splitlines()[-1].startswith("ci: FAILED in first, third: ")


@pytest.mark.ci
@pytest.mark.usefixtures("first_commit")
@pytest.mark.parametrize(
    ("code", "complaint"),
    [
        ("def test_b(): os._exit(0)", "1 of its tests have no result"),
        ("def test_b(): pytest.exit('enough', 0)", "have no result"),
        ("os._exit(0)", "before it had collected its tests"),
    ],
)
def test_a_stage_fails_if_pytest_ends_early_with_status_0(
    code: str, complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    commit({"tests/unit/test_b.py": f"import os, pytest\ndef test_a(): ...\n{code}"})
    command = Command("units", [*PYTEST, "tests/unit"], FEW_PLUGINS)
    assert stages.run("test", [[Queue([command])]]) == 1
    output = capsys.readouterr().out
    assert complaint in output
    assert output.splitlines()[-1].startswith("test: FAILED in units: ")


@pytest.mark.parametrize(
    ("history", "since", "outcome"),
    [
        ("A passed", [], "not run"),
        ("A passed", ["A", "B"], "passed"),
        ("A failed, B passed", ["A", "B"], "passed"),
        ("A passed, B failed", ["A", "B"], "failed"),
        ("B failed, B skipped", [], "failed"),
        ("B skipped, B passed", [], "passed"),
        ("B+changes.1 passed", ["A", "B"], "not run"),
    ],
)
def test_the_last_accepted_result_decides(history: str, since: list[str], outcome: str) -> None:
    runs = (run.split() for run in history.split(", "))
    journal = [Result("test", result, revision=revision) for revision, result in runs]
    summary = Summary(["test"], journal, "B", since)
    assert summary.with_outcome(outcome) == ["test"]
    assert summary.has_passed == (outcome == "passed")


def test_the_longest_file_goes_first_and_short_ones_share_a_process() -> None:
    seconds = {"a": 10, "b": 500, "c": 20, "d": 900}
    cases = [Case(f"tests/e2e/{name}::test", Lane.WAITING) for name in seconds]
    durations = {
        (case.file, case.lane): Duration(1, seconds[case.file[-1]], 1, "") for case in cases
    }
    batches = plan.batches_of(Lane.WAITING, cases, durations)
    assert ["".join(file[-1] for file in batch.files) for batch in batches] == ["d", "b", "ac"]


def test_waiting_batches_overlap_and_start_one_interval_apart() -> None:
    waiting = {Lane.WAITING: [Batch(seconds=100, cpu_s=0)] * 4}
    assert estimate_s(waiting, jobs=4) == 100 + 3 * INTERVAL_S
    assert estimate_s(waiting, jobs=1) == 400


def test_a_batch_that_needs_all_cores_admits_no_other() -> None:
    busy = {Lane.WAITING: [Batch(seconds=100, cpu_s=100 * plan.CORES)] * 4}
    assert estimate_s(busy, jobs=4) == 400


def test_simulations_get_the_time_that_others_leave_however_long_they_once_starved() -> None:
    simulations = {Lane.COMPUTING: [Batch(seconds=5000, cpu_s=50)]}
    busy = {Lane.WAITING: [Batch(seconds=100, cpu_s=100 * plan.CORES)]}
    assert estimate_s(simulations, jobs=4) == 50
    assert estimate_s(simulations | busy, jobs=4) == 150


def test_simulations_at_a_low_priority_count_as_spare_time() -> None:
    stat = "cpu  500 200 100 80 20 0 40 60 7 3\ncpu0 250 100 50 40 10 0 20 30 7 3\n"
    assert parse_ticks(stat) == CpuTicks(spare=300, total=1000)


def test_one_batch_is_admitted_after_each_interval_with_spare_time() -> None:
    readings = iter([(0, 0), (900, 1000), (1100, 2000), (1400, 3000)])
    now_s = 0.0
    admission = CpuAdmission(lambda: CpuTicks(*next(readings)), lambda: now_s)
    decisions = []
    for _ in range(6):
        now_s += INTERVAL_S / 2
        decisions.append(admission.admit())
    assert decisions == [False, True, False, False, False, True]


def test_a_machine_that_is_never_idle_runs_one_batch_at_a_time() -> None:
    busy = Queue([], slots=2, admit=lambda: False)
    assert [busy.may_start(running) for running in range(3)] == [True, False, False]
    assert [Queue([], slots=2).may_start(running) for running in range(3)] == [True, True, False]


def test_a_file_keeps_its_duration_until_all_its_tests_have_run() -> None:
    cases = [Case(test, Lane.WAITING) for test in ("a::1", "a::2", "b::1", "b::2")]
    old = {(file, Lane.WAITING): Duration(2, 60, 6, "guess") for file in ("a", "b", "deleted")}
    results = [Result(test, "passed", seconds=5, cpu_s=1) for test in ("a::1", "a::2", "b::1")]
    assert plan.renew_durations(old, cases, results) == {
        ("a", Lane.WAITING): Duration(2, 10, 2, "measured"),
        ("b", Lane.WAITING): Duration(2, 60, 6, "guess"),
    }
