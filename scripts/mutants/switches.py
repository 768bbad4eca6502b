"""Compiles all mutants of a module into it, each behind a switch. No file is changed.

`a and b` has two mutants, and becomes roughly

    b if active == 0 else a if active == 1 else operand(0, a) and operand(1, b)

While no mutant is active, the probes record which mutants could have changed a result. A test in which `a`
is always true cannot notice that `a` was dropped, so it need not run for that mutant.
"""

import ast
import builtins
import mmap
import operator
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from copy import copy
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import NamedTuple

SOURCE = Path(__file__).parents[2] / "src" / "proconsul"
MUTANTS_MAX = 100_000
_PAIRS = (
    (ast.Lt, ast.LtE),
    (ast.Gt, ast.GtE),
    (ast.Eq, ast.NotEq),
    (ast.In, ast.NotIn),  # codespell:ignore notin
    (ast.Is, ast.IsNot),
)
_SHIFTED = {old: new for pair in _PAIRS for old, new in (pair, pair[::-1])}
_ORDERINGS = {ast.Lt: "lt", ast.LtE: "le", ast.Gt: "gt", ast.GtE: "ge"}
_SYNCS = frozenset({"flush", "fsync", "fdatasync", "sync_file", "sync_data", "sync_directory"})


class Mutant(NamedTuple):
    number: int
    path: str
    line: int
    change: str
    name: str
    """Identifies the mutant even after its line has moved."""

    def __str__(self) -> str:
        return f"{self.path}:{self.line} {self.change}"


class Switchboard(MetaPathFinder):
    """Imports modules with switches. Call `install` before anything imports them."""

    def __init__(self, paths: Sequence[str], source: Path = SOURCE) -> None:
        self.mutants: list[Mutant] = []
        self.active: int | None = None
        self._reached = mmap.mmap(-1, MUTANTS_MAX)
        """One byte per mutant. Simulations run in forks, which share this memory."""
        self.code: dict[str, CodeType] = {}
        for path in paths:
            file = source / path
            tree = _Switches(path, self.mutants).visit(ast.parse(file.read_text(encoding="utf-8")))
            self.code[str(file)] = compile(
                ast.fix_missing_locations(tree), file, "exec", dont_inherit=True
            )

    def install(self) -> None:
        vars(builtins)["_switchboard"] = self
        sys.meta_path.insert(0, self)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname, path) if fullname.startswith("proconsul.") else None
        if spec is None or spec.origin not in self.code:
            return None
        code = self.code[spec.origin]

        class SwitchedLoader(SourceFileLoader):
            def get_code(self, fullname: str) -> CodeType:
                return code

        spec.loader = SwitchedLoader(fullname, spec.origin)
        return spec

    def take_reached(self) -> list[Mutant]:
        """Returns the mutants that could have changed a result since the last call."""
        marks = self._reached[: len(self.mutants)]
        self._reached[: len(marks)] = bytes(len(marks))
        return [mutant for mutant, mark in zip(self.mutants, marks, strict=True) if mark]

    def operand(self, number: int, value: object, neutral: bool, is_last: bool) -> object:
        """An operand matters if it ends the evaluation. The last one also matters by its value."""
        if value is not neutral and (is_last or bool(value) != neutral):
            self._reached[number] = 1
        return value

    def ordering(self, number: int, name: str, left: object, right: object) -> object:
        """`<` and `<=` differ only for equal values."""
        if left == right:
            self._reached[number] = 1
        return getattr(operator, name)(left, right)

    def evaluated(self, numbers: tuple[int, ...], value: object) -> object:
        """These mutants matter whatever the value is."""
        for number in numbers:
            self._reached[number] = 1
        return value


class _Switches(ast.NodeTransformer):
    """Rewrites the conditions and syncs within functions, and appends their mutants to a list."""

    def __init__(self, path: str, mutants: list[Mutant]) -> None:
        self._path = path
        self._mutants = mutants
        self._functions: list[str] = []
        self._names = Counter[str]()

    def visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            self._functions.append(node.name)
            self.generic_visit(node)
            self._functions.pop()
            return node
        if self._functions and isinstance(node, ast.Expr) and _is_sync(node):
            return self._skippable(node)
        if not self._functions or not isinstance(node, ast.BoolOp | ast.Compare):
            return self.generic_visit(node)
        plain = ast.parse(f"({ast.unparse(node)})", mode="eval").body
        variants = {
            self._add(line, change): mutated for line, change, mutated in _variants(node, plain)
        }
        self.generic_visit(node)
        switched = _probed(node, tuple(variants))
        for number, mutated in variants.items():
            is_active = ast.parse(f"_switchboard.active == {number}", mode="eval").body
            switched = ast.IfExp(is_active, mutated, switched)
        return ast.copy_location(switched, node)

    def _skippable(self, statement: ast.Expr) -> ast.stmt:
        number = self._add(statement.lineno, f"skip `{ast.unparse(statement)}`")
        is_inactive = ast.parse(f"_switchboard.active != {number}", mode="eval").body
        switched = ast.If(_probe("evaluated", (number,), is_inactive), [statement])
        return ast.copy_location(switched, statement)

    def _add(self, line: int, change: str) -> int:
        name = f"{self._path} {self._functions[-1]}: {change}"
        self._names[name] += 1
        number = len(self._mutants)
        self._mutants.append(
            Mutant(number, self._path, line, change, f"{name} #{self._names[name]}")
        )
        return number


def _is_sync(statement: ast.Expr) -> bool:
    """True if the statement calls one of `_SYNCS`, or passes it to a thread."""
    names = (getattr(part, "attr", getattr(part, "id", "")) for part in ast.walk(statement))
    return not _SYNCS.isdisjoint(names)


def _variants(node: ast.expr, plain: ast.expr) -> Iterator[tuple[int, str, ast.expr]]:
    """Yields the line, the description and the expression of each mutant. `plain` is a copy of `node`."""
    if isinstance(node, ast.BoolOp) and isinstance(plain, ast.BoolOp):
        word = "and" if isinstance(node.op, ast.And) else "or"
        for index, dropped in enumerate(node.values):
            rest = plain.values[:index] + plain.values[index + 1 :]
            mutated = ast.BoolOp(node.op, rest) if len(rest) > 1 else rest[0]
            yield dropped.lineno, f"drop `{word} {ast.unparse(dropped)}`", mutated
    elif isinstance(plain, ast.Compare):
        for index, old in enumerate(plain.ops):
            shifted = copy(plain)
            shifted.ops = [*plain.ops[:index], _SHIFTED[type(old)](), *plain.ops[index + 1 :]]
            verb = "shift" if type(old) in _ORDERINGS else "negate"
            yield node.lineno, f"{verb} to `{ast.unparse(shifted)}`", shifted


def _probed(node: ast.BoolOp | ast.Compare, numbers: tuple[int, ...]) -> ast.expr:
    """Returns an expression with the same value, which also records the mutants that could change it."""
    if isinstance(node, ast.BoolOp):
        neutral = isinstance(node.op, ast.And)
        probes = []
        for number, value in zip(numbers, node.values, strict=True):
            if any(isinstance(part, ast.NamedExpr) for part in ast.walk(value)):
                probes.append(
                    _probe("evaluated", (number,), value)
                )  # Dropping it leaves a name unbound.
            else:
                probes.append(_probe("operand", number, value, neutral, number == numbers[-1]))
        return ast.BoolOp(node.op, probes)
    if len(node.ops) == 1 and (name := _ORDERINGS.get(type(node.ops[0]))):
        return _probe("ordering", numbers[0], name, node.left, node.comparators[0])
    return _probe("evaluated", numbers, node)


def _probe(method: str, *arguments: object) -> ast.expr:
    function = ast.Attribute(ast.Name("_switchboard", ast.Load()), method, ast.Load())
    values = [
        argument if isinstance(argument, ast.expr) else ast.parse(repr(argument), mode="eval").body
        for argument in arguments
    ]
    return ast.Call(function, values, [])
