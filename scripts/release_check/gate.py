"""The gate of a release: CI, a fresh Debian and each feature's main proofs, in one run on one commit.

Unlike the other parts of a release check, it is never resumed. A failure ends it.
"""

from __future__ import annotations

import time
import tomllib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from itertools import groupby

from scripts.release_check.parts import CONSUL, KUBERNETES, ROOT, Part
from scripts.release_check.results import PartRun, Verdict
from scripts.release_check.runner import ReleaseCheck, missing_inputs

MINUTES_MAX = 120
PROOFS: dict[str, list[str]] = tomllib.loads((ROOT / "tests/gate.toml").read_text())
"""The files of each feature's main proofs, relative to `tests`."""
_BEYOND_CI = "SCOPE='extended and not soak'"
_CONCURRENT = {"gate/soak", "gate/kubernetes", "gate/current", "gate/interop"}
"""These adjacent parts mostly wait, so they run beside each other."""


def proof_files(pattern: str = "*") -> tuple[str, ...]:
    """Returns the main proofs that match a glob, as paths relative to the checkout."""
    names = {name for proofs in PROOFS.values() for name in proofs}
    return tuple(f"tests/{name}" for name in sorted(names) if fnmatchcase(name, pattern))


def gate_parts() -> list[Part]:
    """Returns the parts in their order. No two have the same test, except for the fresh Debian.

    CI is last: it runs for every change, so it is the least likely to end the gate.
    """
    return [
        Part("gate/e2e", f"e2e {_BEYOND_CI}", proof_files("e2e/test_*")),
        Part("gate/soak", "soak-files", proof_files("*/soak_*")),
        Part("gate/kubernetes", "interop-kubernetes", proof_files("kubernetes/*"), KUBERNETES),
        Part("gate/current", "interop-current", proof_files("current/*"), CONSUL),
        Part("gate/interop", f"interop {_BEYOND_CI}", proof_files("interop/test_*")),
        Part("gate/fresh-demo", "fresh-debian ARGS='bookworm user demo ONCE=1'"),
        Part("gate/fresh-test", "fresh-debian ARGS='bookworm user test'"),
        Part("gate/ci", "ci PROCONSUL_REQUIRE_PEERS=1"),
    ]


def run_gate(check: ReleaseCheck, parts: Sequence[Part], proofs: Sequence[str]) -> bool:
    """Runs the parts in full, and adds the outcome to the gate's log. Returns True if it has passed.

    Each file in `proofs` needs a passed test, and no skipped one. Raises SystemExit if a path is missing.
    """
    if missing := sorted({name for part in parts for name in missing_inputs(part)}):
        raise SystemExit(f"release-check: give an existing path as {'=, '.join(missing)}=")
    runs: dict[str, PartRun] = {}
    try:
        for _, group in groupby(parts, lambda part: part.name in _CONCURRENT or part.name):
            stage = list(group)
            runs |= _run_concurrently(check, stage)
            if not all(_has_passed(runs.get(part.name)) for part in stage):
                break
    finally:
        objection = next(_objections(parts, runs, proofs), None)
        check.log_gate(_outcome(check, runs, objection))
    return objection is None


def _run_concurrently(check: ReleaseCheck, parts: list[Part]) -> dict[str, PartRun]:
    """Returns the new runs by name. A part that another shell holds has none."""
    with ThreadPoolExecutor(len(parts)) as pool:
        outcomes = zip(parts, pool.map(check.run, parts), strict=True)
        return {part.name: check.runs(part)[-1] for part, has_run in outcomes if has_run}


def _has_passed(run: PartRun | None) -> bool:
    return run is not None and run.verdict in (Verdict.PASSED, Verdict.SKIPS)


def _objections(
    parts: Sequence[Part], runs: dict[str, PartRun], proofs: Sequence[str]
) -> Iterator[str]:
    for part in parts:
        if not _has_passed(runs.get(part.name)):
            yield f"`{part.name}` did not pass"
    if len({run.commit for run in runs.values()}) > 1:
        yield "the commit changed"
    passed, skipped = (
        {test.partition("::")[0] for run in runs.values() for test in run.tests(outcome)}
        for outcome in ("passed", "skipped")
    )
    for path in proofs:
        if path not in passed or path in skipped:
            yield f"`{path}` did not run in full"
    if sum(run.seconds for run in runs.values()) > 60 * MINUTES_MAX:
        yield f"it may take only {MINUTES_MAX} minutes"


def _outcome(check: ReleaseCheck, runs: dict[str, PartRun], objection: str | None) -> str:
    start = time.strftime("%Y-%m-%d %H:%M", time.gmtime(check.started_s))
    commit = next((run.commit for run in runs.values()), "its commit")
    minutes = (time.time() - check.started_s) / 60
    if objection:
        return f"{start} UTC: failed on {commit} after {minutes:.0f} minutes, because {objection}."
    return f"{start} UTC: **passed on {commit}** in {minutes:.0f} minutes, without a repeated test."
