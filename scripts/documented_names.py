"""Lists the names that users' programs rely on, from the references and the client of any checkout.

A name is a kind and a spelling, such as `flag kv put -cas`. The references are generated from the code, and
a test keeps them current. Nothing is imported, so the checkout may be an earlier release.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

LIST = Path(__file__).parents[1] / "tests/golden/releases/names.txt"
"""The version of the last release, and then its names, one on each line."""

_FIRST_CELL = re.compile(r"^\| (.*?) \|", re.MULTILINE)
_CLIENT_MODULES = (
    "api/*.py",
    "models/*.py",
    "recipes/lock.py",
    "asynchronous.py",
    "call.py",
    "errors.py",
    "kv.py",
    "settings.py",
    "sync.py",
)


def names_of(checkout: Path) -> set[str]:
    """Returns the commands, flags, settings, routes, metrics, and names of the Python client."""
    reference = checkout / "docs/reference"
    names = set(_commands((reference / "commands.md").read_text()))
    for cell in _FIRST_CELL.findall((reference / "settings.md").read_text()):
        names.update(f"setting {name}" for name in re.findall(r"^\**`([\w.\[\]]+)`", cell))
        names.update(f"flag agent {name}" for name in re.findall(r"flag `(-[\w-]+)`", cell))
    for page in reference.glob("http-*.md"):
        routes = re.findall(r"^## ([A-Z]+ /\S+)", page.read_text(), re.MULTILINE)
        names.update(f"route {route}" for route in routes)
    metrics = re.findall(r"^\| `([^`]+)`<br>", (reference / "metrics.md").read_text(), re.MULTILINE)
    names.update(f"metric {name}" for name in metrics)
    return names | {f"client {name}" for name in _client(checkout / "src/proconsul/client")}


def _commands(page: str) -> Iterator[str]:
    for section in re.split(r"^##+ ", page, flags=re.MULTILINE)[1:]:
        title, _, text = section.partition("\n")
        is_command = title.islower()
        if is_command:
            yield f"command {title}"
        for cell in _FIRST_CELL.findall(text):
            for flag in re.findall(r"`(-[\w-]+)", cell):
                yield f"flag {title} {flag}" if is_command else f"flag {flag}"


def _client(package: Path) -> Iterator[str]:
    """Yields the exported names, and the classes with their attributes, methods and parameters."""
    for statement in ast.parse((package / "__init__.py").read_text()).body:
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "__all__":
            yield from ast.literal_eval(statement.value)
    for path in (path for pattern in _CLIENT_MODULES for path in package.glob(pattern)):
        for statement in ast.parse(path.read_text()).body:
            if isinstance(statement, ast.ClassDef) and not statement.name.startswith("_"):
                yield statement.name
                members = (name for name in _members(statement) if not name.startswith("_"))
                yield from (f"{statement.name}.{name}" for name in members)


def _members(definition: ast.ClassDef) -> Iterator[str]:
    for member in definition.body:
        if isinstance(member, ast.AnnAssign):
            yield ast.unparse(member.target)
        elif isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef):
            yield member.name
            for parameter in (*member.args.args[1:], *member.args.kwonlyargs):
                yield f"{member.name}.{parameter.arg}"


def record(checkout: Path, version: str) -> None:
    """Makes the names of a checkout those of the last release."""
    LIST.write_text("\n".join([version, *sorted(names_of(checkout))]) + "\n")
