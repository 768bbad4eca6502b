"""Finds code that starts agents or waits in a way of its own, in the tests with real processes and in bench.

`scripts/conventions.py` applies the rule.
Only syntax is read. So an agent is missed if its command comes from a guide's page, or if systemd starts it.
"""

import ast
import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatch
from itertools import pairwise

SUITES = (
    "tests/e2e/",
    "tests/interop/",
    "tests/current/",
    "tests/kubernetes/",
    "tests/smoke/",
    "bench/",
)
# The exceptions, by file. Lower a number, but never raise or add one.
OWN_STARTS = {
    # The command that starts the agent is the subject of the test.
    "tests/e2e/*_platforms.py": 1,
    "tests/e2e/test_container_image.py": 3,
    "tests/e2e/test_drain_by_hand.py": 1,
    "tests/e2e/test_way_in.py": 2,
    # These run the commands that `setup` prints, in the shell of a machine.
    "tests/e2e/setup_federation.py": 1,
    "tests/e2e/test_everything_on.py": 1,
    "tests/kubernetes/machines.py": 1,
    # These time the start of a process, or read its memory after it has ended.
    "bench/client_restart.py": 1,
    "bench/hold/cluster.py": 1,
    "bench/memory.py": 1,
    "bench/raft_restart.py": 1,
    "bench/start.py": 1,
}
OWN_LOOPS = {
    # These observe for a fixed time, make load, or go on after their deadline.
    "tests/e2e/*_hub_and_spokes.py": 1,
    "tests/e2e/*_replication_on_a_narrow_link.py": 2,
    "tests/e2e/calls/outages.py": 1,
    "tests/e2e/test_quorum_faults.py": 1,
    "tests/e2e/test_tunnel_floods.py": 2,
    "tests/interop/test_rolling_replacement.py": 1,
    "bench/federation.py": 1,
    "bench/proxies/__main__.py": 1,
    "bench/sites/simulated.py": 1,
    "bench/stalled_visitors.py": 1,
    "bench/table/production.py": 1,
    # These record each attempt.
    "bench/client_restart.py": 3,
    # This waits within another wait, and only the test's timeout ends it.
    "tests/e2e/test_mesh_traffic.py": 1,
}
OWN_WAITERS = {
    # One makes calls while it waits. The other is the real side of an interface that the simulation shares.
    "tests/e2e/test_edge_acme.py": 1,
    "tests/e2e/test_everything_on.py": 1,
}

_SHELL_START = re.compile(r"(consul|\}) agent [-{]|until .*proconsul \{")
_OTHER_PROGRAM = re.compile(r"nomad|serf")
_WAITER_NAME = re.compile(r"_?((call_)?until|eventually|settles|becomes|wait|wait_for)")
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def check_module(path: str, module: ast.Module) -> Iterator[tuple[int, str]]:
    """Yields a line and a message for each breach of the rule."""
    if not path.startswith(SUITES):
        return
    nodes = list(ast.walk(module))
    advice = "start agents with dev.World: from a WorldSpec, or by run_agent"
    yield from _check_count(OWN_STARTS, path, _starts(nodes), advice)
    advice = "wait with `until` of proconsul.dev.waiting or tests.support.waiting"
    yield from _check_count(OWN_LOOPS, path, _loops(nodes), advice)
    waiters = [node.lineno for node in nodes if isinstance(node, _FUNCTIONS) and _is_waiter(node)]
    yield from _check_count(OWN_WAITERS, path, waiters, advice)


def _check_count(
    exceptions: Mapping[str, int], path: str, lines: list[int], advice: str
) -> Iterator[tuple[int, str]]:
    """Yields violations unless the file has exactly as many such `lines` as its exception allows."""
    allowed = sum(count for pattern, count in exceptions.items() if fnmatch(path, pattern))
    if len(lines) < allowed:
        yield 1, f"lower its number in scripts/harness_rules.py to {len(lines)}"
    elif len(lines) > allowed:
        yield from ((line, f"{advice} ({allowed} are allowed here)") for line in sorted(lines))


def _starts(nodes: list[ast.AST]) -> list[int]:
    """Returns the lines with `"agent", "-flag"` among arguments, or with such a command for a shell."""
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    parts = {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    lines = []
    for node in nodes:
        match node:
            case ast.List(words) | ast.Tuple(words) | ast.Call(args=words) if _runs_agent(words):
                lines.append(node.lineno)
            case ast.Constant(str()) | ast.JoinedStr() if (
                node not in docstrings and node not in parts
            ):
                text = node.value if isinstance(node, ast.Constant) else ast.unparse(node)
                if _SHELL_START.search(str(text)):
                    lines.append(node.lineno)
    return lines


def _runs_agent(words: list[ast.expr]) -> bool:
    return any(
        isinstance(word, ast.Constant)
        and word.value == "agent"
        and re.match(r"f?['\"]-", ast.unparse(following))
        and not _OTHER_PROGRAM.search(" ".join(map(ast.unparse, words[:position])))
        for position, (word, following) in enumerate(pairwise(words))
    )


def _loops(nodes: list[ast.AST]) -> list[int]:
    return [node.lineno for node in nodes if isinstance(node, ast.While) and _polls(node)]


def _polls(loop: ast.While) -> bool:
    """Returns True for a loop that sleeps and can end by itself.

    A loop that runs until it is cancelled, until another task has ended or until the end of a stream makes
    load. It does not wait.
    """
    inner = [node for statement in loop.body for node in ast.walk(statement)]
    calls = [ast.unparse(node.func) for node in inner if isinstance(node, ast.Call)]
    if not any(name.endswith("sleep") for name in calls):
        return False
    if isinstance(loop.test, ast.Constant):
        return any(isinstance(node, ast.Return | ast.Break) for node in inner)
    return not re.search(r"\.(is_set|done|recv|read\w*)\(", ast.unparse(loop.test))


def _is_waiter(function: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    """Returns True for a function that is named like `until`, and takes any condition."""
    if not _WAITER_NAME.fullmatch(function.name):
        return False
    return "Callable[[]" in ast.unparse(function.args)
