"""Lists the parts of a release check. The Makefile has the commands; a part names a target and its files."""

from __future__ import annotations

import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import product
from pathlib import Path

from bench.table.__main__ import PARTS as TABLES
from tests.support.features import features_of

ROOT = Path(__file__).resolve().parents[2]
CONSUL = {"CONSUL": "CONSUL"}
_CHART_PATHS = ("CHART", "CONSUL_K8S", "DATAPLANE")
KUBERNETES = CONSUL | {path: path for path in (*_CHART_PATHS, "KUBE_BIN")}
_TIMED_SOAKS = {"soak/console", "soak/distance", "soak/mesh_failover", "soak/promotion_under_calls"}
_MARKED_MODULE = re.compile(rb"(?m)^pytestmark = .*mark\.(alone|soak)\b")


@dataclass(frozen=True, slots=True)
class Part:
    """One call of make. A part that can be resumed runs pytest at most once."""

    name: str
    arguments: str
    """The target and its variables, quoted as for a shell."""
    files: tuple[str, ...] = ()
    """Limits the target to these test files, unless it is empty."""
    inputs: Mapping[str, str] = field(default_factory=dict)
    """For each path that the target needs, the variable in which the user gives it."""
    sizes: tuple[str, ...] = ()
    """Variables that the user may set. The page shows their values."""
    is_timed: bool = False
    """True if it measures time, so that no other part should run beside it."""


def all_parts() -> list[Part]:
    """Returns the parts in their default order. The longest is first, and the timed ones are last."""
    endurance = Part("endurance", "endurance", sizes=("MINUTES",))
    parts = [endurance, *_test_all(), *_soak(), *_other_systems(), *_benchmarks()]
    return sorted(parts, key=lambda part: part.is_timed)


def _test_all() -> Iterator[Part]:
    for shard in ("federations", "servers", "protocols", "others"):
        yield Part(f"test/quick-{shard}", f"test-shard-{shard}")
    yield Part("test/lint", "lint PROCONSUL_REQUIRE_PEERS=1")
    yield Part("test/slow", "peers test-slow-units")
    yield Part("test/simulations", "peers test-slow-simulations")
    yield from _by_feature(Part("interop", "interop"), _files("interop/test_*.py"))
    # `soak-timed` runs the other files, with stricter assertions.
    untimed = sorted({*_files("e2e/test_*.py")} - {*_timed_files()})
    # pytest fails if a part has no tests.
    together = [path for path in untimed if not _MARKED_MODULE.search((ROOT / path).read_bytes())]
    yield from _by_feature(Part("e2e", "e2e-together"), together)
    yield Part("timed/alone", "e2e-alone", tuple(untimed), is_timed=True)


def _soak() -> Iterator[Part]:
    for part in _by_file(Part("soak", "soak-files"), _files("*/soak_*.py")):
        inputs = CONSUL if part.name == "soak/audit_log" else {}
        yield replace(part, inputs=inputs, is_timed=part.name in _TIMED_SOAKS)
    for folder in ("sim", "interop", "e2e"):
        files = _files(f"{folder}/**/test_*.py")
        marked = [path for path in files if b"mark.soak" in (ROOT / path).read_bytes()]
        yield from _by_file(Part(f"soak-{folder}", "soak-marked", is_timed=folder == "e2e"), marked)
    yield from _by_file(Part("timed", "soak-timed", is_timed=True), _timed_files())
    yield Part("soak/programs_on_consul", "soak-programs")
    yield Part("soak-sim/gossip", "soak-gossip")
    yield Part("random/unit", "soak-explore MARKS='not soak'", sizes=("SEED",))
    yield Part("random/raft", "sim", sizes=("SEED", "RUNS"))
    yield Part("random/histories", "histories", sizes=("SEED", "HISTORIES"))
    yield Part("random/fuzz", "fuzz")


def _other_systems() -> Iterator[Part]:
    current = Part("current", "interop-current", inputs=CONSUL)
    yield from _by_feature(current, _files("current/test_*.py"))
    for name, prefix in (("kubernetes", ""), ("kubernetes-newest", "NEWEST_")):
        inputs = KUBERNETES | {path: prefix + path for path in _CHART_PATHS}
        files = tuple(_files("kubernetes/test_*.py"))
        yield Part(name, "interop-kubernetes", files, inputs)
    for goal, codename, account in product(
        ("demo", "test"), ("bookworm", "trixie"), ("root", "user")
    ):
        arguments = f"fresh-debian ARGS='{codename} {account} {goal} ONCE=1'"
        yield Part(f"fresh/{goal}-{codename}-{account}", arguments)


def _benchmarks() -> Iterator[Part]:
    """Each compares with at most one Consul. `--consul=` leaves out 1.8.7."""
    yield Part("hold", "hold ARGS=--alone", is_timed=True)
    for table in TABLES:
        if table in ("federation", "growth"):  # These do not run a later Consul.
            yield Part(f"bench/{table}", f"bench ARGS='--parts {table}'", is_timed=True)
        else:
            arguments = f"bench ARGS='--parts {table} --consul='"
            yield Part(f"bench/{table}", arguments, inputs=CONSUL, is_timed=True)
    yield Part("bench/large", "bench-large ARGS=--consul=", inputs=CONSUL, is_timed=True)
    yield Part("bench/calls", "bench-calls", inputs=CONSUL, is_timed=True)
    yield Part("bench/links", "bench-links ARGS=--idle=0", inputs=CONSUL, is_timed=True)
    yield Part("bench/fleet", "bench-fleet", is_timed=True)
    for name in ("clients", "pods"):
        yield Part(f"sizing/{name}", f"sizing-{name}", is_timed=True)


def _files(pattern: str) -> list[str]:
    return sorted(str(path.relative_to(ROOT)) for path in ROOT.glob(f"tests/{pattern}"))


def _timed_files() -> list[str]:
    commands = subprocess.check_output(["make", "--dry-run", "soak-timed"], cwd=ROOT, text=True)
    return re.findall(r"tests/\S+\.py", commands)


def _by_file(whole: Part, files: list[str]) -> Iterator[Part]:
    for path in files:
        topic = Path(path).stem.partition("_")[2]
        yield replace(whole, name=f"{whole.name}/{topic}", files=(path,))


def _by_feature(whole: Part, files: list[str]) -> Iterator[Part]:
    """A file with several features goes to the one that is first in the alphabet."""
    groups = defaultdict(list)
    for path in files:
        groups[min(features_of(path), default="other")].append(path)
    for feature, paths in sorted(groups.items()):
        yield replace(whole, name=f"{whole.name}/{feature}", files=tuple(paths))
