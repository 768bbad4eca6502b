"""A command that only asks an agent does not pay for loading a server.

The imports are read from the source, because one process for each command would take a minute.
"""

import ast
from collections.abc import Iterator
from functools import cache
from importlib.util import resolve_name
from pathlib import Path

import pytest

import proconsul
from proconsul.cli.main import COMMANDS

pytestmark = pytest.mark.ci

SOURCE = Path(proconsul.__file__).parent.parent
OF_SERVERS = "proconsul.raft", "proconsul.state"
DO_MORE_THAN_ASK = {
    "agent": "runs a server",
    "config apply": "tries the changes on a state of its own",
    "config diff": "tries the changes on a state of its own",
    "migrate check": "reads a snapshot",
    "operator raft move": "changes the files of a server",
    "operator raft recover": "changes the files of a server",
    "operator raft skip-entry": "changes the files of a server",
    "setup": "writes the state of a server",
    "snapshot decode": "reads a snapshot",
    "snapshot inspect": "reads a snapshot",
    "snapshot list": "reads the stores of snapshots",
    "snapshot save": "verifies the snapshot",
}


def _file_of(module: str) -> Path | None:
    base = SOURCE.joinpath(*module.split("."))
    return next(filter(Path.exists, (base / "__init__.py", base.with_suffix(".py"))), None)


@cache
def _statements(module: str) -> list[ast.stmt]:
    file = _file_of(module)
    assert file, module
    return ast.parse(file.read_text()).body


def _imports(module: str, *, is_lazy: bool) -> Iterator[tuple[str, str]]:
    """Yields each imported name with each of our modules that it loads."""
    for node in _statements(module):
        if isinstance(node, ast.Import | ast.ImportFrom) and bool(node.is_lazy) == is_lazy:
            for alias in node.names:
                package = getattr(node, "module", None)
                paths = (package, f"{package}.{alias.name}") if package else (alias.name,)
                yield from ((alias.asname or alias.name, path) for path in paths if _file_of(path))


@cache
def _loaded_with(module: str) -> list[str]:
    imported = (path for _, path in _imports(module, is_lazy=False))
    return [module.rpartition(".")[0] or module, *imported]


def _evaluated_names(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Name):
        yield node.id
    annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
    for child in ast.iter_child_nodes(node):
        if child not in annotations:
            yield from _evaluated_names(child)


def _loaded_on_demand(module: str, function: str) -> list[str]:
    """Returns the lazy imports that a function uses, also through the definitions of its module."""
    kinds = ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef
    unvisited = {node.name: node for node in _statements(module) if isinstance(node, kinds)}
    used = [function]
    for name in used:
        if definition := unvisited.pop(name, None):
            used.extend(_evaluated_names(definition))
    return [path for name, path in _imports(module, is_lazy=True) if name in used]


def _chain_to_a_server(command: str) -> list[str]:
    """Returns the shortest chain of imports from the command to `OF_SERVERS`, if there is one."""
    relative, _, function = COMMANDS[command][0].partition(":")
    start = resolve_name(relative, "proconsul.cli")
    chains = [[start], *([start, module] for module in _loaded_on_demand(start, function))]
    seen = {start}
    for chain in chains:
        if chain[-1] in OF_SERVERS:
            return chain
        new = [module for module in _loaded_with(chain[-1]) if module not in seen]
        seen.update(new)
        chains.extend([*chain, module] for module in new)
    return []


@pytest.mark.parametrize("command", sorted(COMMANDS.keys() - DO_MORE_THAN_ASK.keys()))
def test_a_command_that_only_asks_an_agent_imports_neither_raft_nor_the_state(command: str) -> None:
    chain = _chain_to_a_server(command)
    assert not chain, " -> ".join(chain)


@pytest.mark.parametrize("command", DO_MORE_THAN_ASK)
def test_each_exception_is_still_needed(command: str) -> None:
    assert _chain_to_a_server(command)
