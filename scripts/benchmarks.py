"""Runs one benchmark or endurance run by its name. Further arguments go to it.

With --publish, its table replaces the one between `<!-- NAME -->` and `<!-- end -->` in
docs/explanation/performance.md. Do that only on a quiet machine.
"""

import argparse
import os
import platform
import re
import shlex
import ssl
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/explanation/performance.md"
SECTION = re.compile(r"(?s)<!-- (\S+) -->\n.*?<!-- end -->")


@dataclass(frozen=True, slots=True)
class Benchmark:
    arguments: str
    """The arguments of `python -m`, quoted as for a shell."""
    with_consul: str | None = None
    """Further arguments if a later Consul is given, with `{}` for its path. `--consul=` leaves out 1.8.7.
    It is empty if the benchmark reads the path from the environment, and None if it cannot use one."""
    environment: Mapping[str, str] = field(default_factory=dict)
    needs_consul: bool = False


_ONLY_CURRENT = "--current {} --consul="
BENCHMARKS = {
    "table": Benchmark("bench.table", "--current {}"),
    **{
        part: Benchmark(f"bench.table --parts {part}", _ONLY_CURRENT)
        for part in ("production", "servers", "idle", "start", "clients")
    },
    "operations": Benchmark("bench.operations", "--current {}", needs_consul=True),
    "federation": Benchmark("bench.table --parts federation", "--current {}"),
    "growth": Benchmark("bench.table --parts growth"),
    "large": Benchmark("bench.large_datacenter", _ONLY_CURRENT),
    "calls": Benchmark("bench.call_cost", "--current {}"),
    "links": Benchmark("bench.links", "--consul {}"),
    "http-proxy": Benchmark("bench.http_proxy"),
    "idle-sites": Benchmark("bench.idle", "--consul {}"),
    "small-site": Benchmark("bench.small_site"),
    "devices": Benchmark("bench.devices"),
    "udp": Benchmark("bench.udp"),
    "entrance": Benchmark("bench.entrance"),
    "fleet": Benchmark("bench.fleet"),
    "disks": Benchmark("bench.disk_wear", ""),
    "hold": Benchmark("bench.hold"),
    "sizing-clients": Benchmark("bench.sizing"),
    "sizing-pods": Benchmark("bench.proxies sizing"),
    "events-on-consul": Benchmark(
        "pytest -q -p no:randomly tests/e2e/test_events_under_calls_in_full.py",
        with_consul="",
        environment={"PROCONSUL_CALLS_ON": "current-consul"},
        needs_consul=True,
    ),
}
ENDURANCE = {
    "load": Benchmark("bench.endurance"),
    "branch-day": Benchmark(
        "pytest -q --timeout=7200"
        " tests/sim/federation/test_branch_day.py::test_a_branch_learns_no_secret",
        environment={"PROCONSUL_WHOLE_DAY": "1"},
    ),
}


def with_table(page: str, name: str, output: str, caption: str) -> str:
    """Returns the page with the table that the benchmark has printed. Exits if there is none."""
    rows = re.findall(r"(?m)^\|.*\|$", output)
    if not rows:
        raise SystemExit(f"{name} has printed no table, so {PAGE.name} is unchanged")
    section = "\n\n".join([f"<!-- {name} -->", "\n".join(rows), caption, "<!-- end -->"])
    return SECTION.sub(lambda old: section if old[1] == name else old[0], page)


def _clean_commit() -> str:
    """Returns the hash of HEAD. Exits if a file outside docs has changed; other tables may be new."""
    if subprocess.run(["git", "diff", "--quiet", "HEAD", "--", ":!docs"], check=False).returncode:
        raise SystemExit("A published table names its commit, so commit your changes first")
    return subprocess.check_output(["git", "rev-parse", "--short=10", "HEAD"], text=True).strip()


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


def _run(benchmark: Benchmark, consul: str, extra: list[str]) -> str:
    """Shows the output while it runs, and returns it. Exits if the benchmark fails."""
    arguments = shlex.split(benchmark.arguments)
    if consul and benchmark.with_consul:
        arguments += shlex.split(benchmark.with_consul.format(shlex.quote(consul)))
    lines = []
    with subprocess.Popen(
        [sys.executable, "-u", "-m", *arguments, *extra],
        env={**os.environ, **benchmark.environment},
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        for line in process.stdout:
            print(line, end="", flush=True)
            lines.append(line)
    if process.returncode:
        raise SystemExit(process.returncode)
    return "".join(lines)


def _list_names() -> str:
    """Returns the end of the help: each name, what it runs, and whether it takes a later Consul."""
    lines = ["The docstring of each module says what it measures."]
    for target, choices in (("bench", BENCHMARKS), ("endurance", ENDURANCE)):
        lines.append(f"\nmake {target} NAME=")
        for name, benchmark in choices.items():
            optional = "" if benchmark.with_consul is None else "[CONSUL=path]"
            consul = "CONSUL=path" if benchmark.needs_consul else optional
            lines.append(f"  {name:18}{consul:15}{benchmark.arguments}")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=_list_names(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--publish", action="store_true", help="write its table into the page")
    targets = parser.add_subparsers(dest="target", required=True)
    for target, choices in (("bench", BENCHMARKS), ("endurance", ENDURANCE)):
        targets.add_parser(target, add_help=False).add_argument("name", choices=choices)
    options, extra = parser.parse_known_args()
    benchmark = (BENCHMARKS | ENDURANCE)[options.name]
    consul = os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN", "")
    if benchmark.needs_consul and not consul:
        parser.error(f"{options.name} needs CONSUL=path")
    if consul and benchmark.with_consul is None:
        parser.error(f"{options.name} cannot use a later Consul: leave CONSUL out")
    if not options.publish:
        _run(benchmark, consul, extra)
        return
    if options.name not in SECTION.findall(PAGE.read_text()):
        parser.error(f"{PAGE.name} has no table of {options.name}")
    facts = [f"commit {_clean_commit()}", time.strftime("%Y-%m-%d", time.gmtime())]
    if consul:
        facts.append(subprocess.check_output([consul, "version"], text=True).partition("\n")[0])
    title = shlex.join([options.name, *extra])
    caption = f"*`{title}`: {', '.join(facts)}. {_describe_machine()}.*"
    output = _run(benchmark, consul, extra)
    PAGE.write_text(with_table(PAGE.read_text(), options.name, output, caption))


if __name__ == "__main__":
    main()
