"""Prints the test files that `make check` runs for the changed paths on standard input.

It chooses the tests that are nearest to each change in the graph of imports or by name. Nearly every test
imports nearly everything indirectly, so a complete choice would be `make test`.
"""

import sys
from collections.abc import Iterable

import grimp

FILES_MAX = 10
"""The most test files for one changed module, so that a change of a common one is still quick."""
_QUICK = ("tests.unit.", "tests.property.", "tests.sim.", "tests.smoke.", "tests.golden.")
_BY_PREFIX = {
    "tests/unit/test_conventions.py": ("",),
    "tests/unit/test_import_cycles.py": ("src/",),
    "tests/unit/test_make_targets.py": ("Makefile", "tests/"),
    "tests/unit/docs": (
        "docs/",
        "README.md",
        "CONTRIBUTING.md",
        "scripts/references/",
        "tests/unit/docs/",
    ),
    "tests/unit/interfaces/console": ("src/proconsul/interfaces/console/",),
}
"""Tests that read files instead of importing them, and the beginnings of those files' paths."""


def affected_tests(changed: Iterable[str]) -> list[str]:
    """Returns test files and folders. All paths are relative to the checkout."""
    graph = grimp.build_graph("proconsul", "tests", cache_dir=None)
    tests: set[str] = set()
    for path in changed:
        tests.update(test for test, prefixes in _BY_PREFIX.items() if path.startswith(prefixes))
        module = (
            path.removeprefix("src/")
            .removesuffix(".py")
            .removesuffix("/__init__")
            .replace("/", ".")
        )
        if module in graph.modules:
            candidates = _nearest_tests(graph, module) | _tests_of_package(graph, module)
            nearest = sorted(candidates, key=lambda test: _rank(module, test))
            tests.update(test.replace(".", "/") + ".py" for test in nearest[:FILES_MAX])
    return sorted(tests)


def _nearest_tests(graph: grimp.ImportGraph, module: str) -> set[str]:
    """Searches the module's importers breadth first, until a level has tests."""
    level = {module}
    seen: set[str] = set()
    while level:
        if tests := set(filter(_is_quick_test, level)):
            return tests
        seen |= level
        level = set().union(*map(graph.find_modules_that_directly_import, level)) - seen
    return set()


def _tests_of_package(graph: grimp.ImportGraph, module: str) -> set[str]:
    """Finds tests by name, because those that run a command or an agent do not import its modules."""
    if not module.startswith("proconsul."):
        return set()
    package = module.split(".")[-2]
    return {name for name in graph.modules if _is_quick_test(name) and package in name}


def _is_quick_test(module: str) -> bool:
    return module.startswith(_QUICK) and ".test_" in module


def _rank(module: str, test: str) -> tuple[int, str]:
    """Sorts those tests first whose path shares the most words with the module's."""
    module_words, test_words = (set(name.replace("_", ".").split(".")) for name in (module, test))
    return -len(module_words & test_words), test


if __name__ == "__main__":
    sys.stdout.write(" ".join(affected_tests(sys.stdin.read().splitlines())))
