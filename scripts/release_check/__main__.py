"""Runs the parts of a release check that have no result on this commit. See "Release" in CONTRIBUTING.md.

The exit status is 0 only if all selected parts have passed. With --oldest, these are the parts that ran.
"""

from __future__ import annotations

import argparse
import signal
import sys
from fnmatch import fnmatchcase

from scripts.release_check import gate, rotation
from scripts.release_check.parts import ROOT, Part, all_parts
from scripts.release_check.results import PUBLISHED, Verdict, verdict_of
from scripts.release_check.runner import ReleaseCheck

MODES = {
    "missing": "accept the results of earlier commits too",
    "failed": "in failed and unfinished parts, run the tests that have not passed",
    "again": "run the parts in full, whatever their results",
    "gate": "run the gate of a release from its beginning, and stop at a failure",
    "list": "only list the parts and write the page",
}


def _select(parts: list[Part], patterns: list[str]) -> list[Part]:
    selected = {}
    for pattern in patterns:
        matches = [part for part in parts if fnmatchcase(f"{part.name}/", f"{pattern}/*")]
        if not matches:
            raise SystemExit(f"release-check: no part matches {pattern}; --list shows all parts")
        selected |= {part.name: part for part in matches}
    return list(selected.values())


def _run_or_list(check: ReleaseCheck, selected: list[Part], parts: list[Part]) -> None:
    for part in selected:
        if check.mode == "list":
            print(f"{part.name:44}{'timed' * part.is_timed:7}{verdict_of(check.runs(part))}")
        elif check.run(part):
            check.write_page(parts)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=["*"], help="names, groups or globs, in order")
    parser.add_argument("--busy", action="store_true", help="let timed parts run beside others")
    modes = parser.add_mutually_exclusive_group()
    for mode, meaning in MODES.items():
        modes.add_argument(f"--{mode}", dest="mode", action="store_const", const=mode, help=meaning)
    modes.add_argument(
        "--oldest", type=float, metavar="MINUTES", help="run the parts that have waited longest"
    )
    options = parser.parse_args()
    if options.oldest is not None and not options.oldest > 0:
        parser.error("--oldest needs a positive number of minutes")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.mode == "gate" and (options.parts != ["*"] or options.busy):
        parser.error("the gate runs all of its parts alone, so name none, and leave out --busy")
    is_full = options.oldest or options.mode == "gate"
    check = ReleaseCheck(ROOT, "again" if is_full else options.mode or "resume", options.busy)
    others = all_parts()
    parts = [*gate.gate_parts(), *others]
    selected = _select(others, options.parts)
    try:
        if options.mode == "gate":
            return 0 if gate.run_gate(check, gate.gate_parts(), gate.proof_files()) else 1
        if options.oldest:
            selected = rotation.run_oldest(check, selected, options.oldest)
        else:
            _run_or_list(check, selected, parts)
    except KeyboardInterrupt:
        return 130
    finally:
        print(f"release-check: wrote {check.write_page(parts)}")
        if options.oldest and selected:
            page = rotation.write_extended_page(check, parts)
            print(f"release-check: to record these runs, commit {page} as {PUBLISHED}")
    if not selected:
        raise SystemExit("release-check: no part could run; give more minutes or other parts")
    verdicts = {verdict_of(check.runs(part)) for part in selected}
    return 0 if options.mode == "list" or verdicts <= {Verdict.PASSED, Verdict.SKIPS} else 1


if __name__ == "__main__":
    sys.exit(main())
