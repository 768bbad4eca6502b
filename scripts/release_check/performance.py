"""Copies the tables of a release check into docs/explanation/performance.md. It measures nothing.

The page has `<!-- PART -->` and `<!-- end -->` around each table, and that part prints one table in Markdown.
Run this on the machine that ran the parts, because the captions describe the local machine.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import ssl
import time
from pathlib import Path

from scripts.release_check.results import PartRun, Verdict, load_runs

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/explanation/performance.md"
SECTION = re.compile(r"(?s)<!-- (\S+) -->\n.*?<!-- end -->")


def fill(page: str, results: Path, machine: str) -> str:
    """Returns the page with the table of each part's last passed run. Runs marked as busy do not count.

    A part without a run keeps its older table, whose caption names the commit.
    """

    def replace(section: re.Match[str]) -> str:
        name = section[1]
        runs = [run for run in load_runs(results / name) if run.conditions.get("machine") != "busy"]
        if not runs:
            return section[0]
        blocks = []
        if passed := [run for run in runs if run.verdict == Verdict.PASSED]:
            blocks += [_table(passed[-1]), _caption(name, passed[-1], machine)]
        if runs and runs[-1].verdict == Verdict.FAILED:
            blocks.append(f"**The last run of `{name}` failed, on commit {runs[-1].commit}.**")
        body = "\n\n".join(blocks) or f"*`{name}` has not been measured for this release.*"
        return f"<!-- {name} -->\n\n{body}\n\n<!-- end -->"

    return SECTION.sub(replace, page)


def _table(run: PartRun) -> str:
    log = run.directory / "log"
    rows = re.findall(r"(?m)^\|.*\|$", log.read_text(errors="replace"))
    if not rows:
        raise SystemExit(f"performance-page: {log} has no table; run that part again")
    return "\n".join(rows)


def _caption(name: str, run: PartRun, machine: str) -> str:
    date = time.strftime("%Y-%m-%d", time.gmtime(run.started_s))
    conditions = "".join(f", {key} {value}" for key, value in run.conditions.items())
    return f"*`{name}`: commit {run.commit}, {date}{conditions}. {machine}.*"


def _describe_machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    facts = (
        f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}",
        f"{memory_gib:.0f} GiB",
        platform.freedesktop_os_release()["PRETTY_NAME"],
        f"Python {platform.python_version()}",
        " ".join(ssl.OPENSSL_VERSION.split()[:2]),
    )
    return ", ".join(facts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", nargs="?", type=Path, default=ROOT / "build/release-check")
    results = parser.parse_args().results
    if not results.is_dir():
        parser.error(f"{results} does not exist; run `make release-check` first")
    PAGE.write_text(fill(PAGE.read_text(), results, _describe_machine()))


if __name__ == "__main__":
    main()
