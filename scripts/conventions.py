"""Checks the conventions of docs/architecture.md for which ruff has no rule. `make lint` runs it.

It only reads syntax trees. The rules for imports are contracts in pyproject.toml.
"""

import ast
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from scripts import harness_rules

ROOT = Path(__file__).parents[1]
FOLDERS = ("src", "scripts", "bench", "packaging", "tests")
PACKAGE = "src/proconsul/"
API_USERS = tuple(
    f"{PACKAGE}{folder}/"
    for folder in ("cli", "gitops", "host", "migration", "publishing", "mesh/builtin_proxy")
)
"""The folders that must reach an agent through the methods of `proconsul.client`."""
LINUX_USERS = tuple(
    PACKAGE + path
    for path in (
        "runtime/portable.py",
        "cli/kv/job_groups.py",
        "dev/",
        "host/drain/hooks.py",
        "host/firewall/watcher.py",
        "mesh/splicer/",
        "mesh/traffic_redirection.py",
    )
)
"""The module with the fallbacks, a script that cannot import it, and the code that runs only on Linux."""
_LINUX_ONLY = re.compile(
    r'"/(proc|sys)[/"]|sys\.platform|SC_AVPHYS|fcntl\.ioctl|\.prctl|time\.CLOCK_BOOTTIME|select\.epoll'
    r"|os\.(f(data)?sync|memfd_|pidfd_|posix_f|sched_|eventfd|pipe2|O_PATH|O_TMPFILE)"
    r"|socket\.(TCP_(?!NODELAY)|SO_PEERCRED|SO_MARK|AF_NETLINK)"
)

HOT_PATHS = tuple(
    PACKAGE + path
    for path in (
        *("state/", "raft/", "gossip/", "rpc/", "reads/", "acl/filtering.py"),
        *("domain/catalog/", "domain/kv/", "interfaces/dns/", "interfaces/http/"),
        *("server/catalog/", "server/kv/", "server/reads.py", "server/streaming/"),
    )
)
"""These copy structs for each request or row. msgspec's `replace` takes a third of the time of `copy`'s."""
_UNCHECKED_REPLACE = re.compile(r"(structs|dataclasses) import (\w+, )*replace\b")
"""`structs.replace` stays allowed, for the calls that mypy cannot follow through `copy.replace`."""

VIEWS = tuple(
    PACKAGE + folder for folder in ("cli/", "interfaces/", "host/status/", "diagnostics/overview/")
)
"""The folders that select and format findings."""
DETECTORS_BESIDE_VIEWS = (
    PACKAGE + "diagnostics/overview/server_findings.py",
    PACKAGE + "host/status/upstream_findings.py",
)
"""These make findings from the observations in their folder, and format nothing."""
VERDICTS_IN_VIEWS = {
    PACKAGE + path: count
    for path, count in {
        "cli/federation/matrix.py": 1,
        "cli/mesh/why.py": 1,
        "diagnostics/overview/causes.py": 2,
        "host/status/site_services.py": 1,
    }.items()
}
"""How many verdicts each of these views still reaches itself. Lower a number, but never raise or add one."""

STANDARD_TERMS = {
    "credible": "authorized",
    "vouch": "verify",
    "vouched": "verified",
    "vouches": "verifies",
    "patience": "timeout",
    "vetting": "ACL filtering",
}
_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_CAUSE = re.compile(r"(^|\.)cause(\.code|\.id|\))?$")
_FAILURE_NAME = re.compile(
    r"^(check|validate|verify|excess)(_|$)"
    r"|(^|_)(why_\w+|(refusal|objection|complaint|obstacle|problem|fault|mismatch)(_of)?)$"
)
_FAILURE_DOCSTRING = re.compile(
    r"^(Says )?([Ww]hy|The reason|What is wrong)\b"
    r"|[Rr]eturns (why|the reason|a reason to|what is wrong|an error|the error if)\b"
)

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Violation(NamedTuple):
    path: str
    line: int
    message: str


def find_violations(sources: Iterable[tuple[str, str]]) -> Iterator[Violation]:
    """Checks modules, each given as its path from the root of the checkout and its text."""
    class_paths: dict[str, str] = {}
    for path, text in sources:
        if _is_generated(text):
            continue
        module = ast.parse(text, path)
        for statement in _statements(module):
            for message in _check_statement(statement, in_package=path.startswith(PACKAGE)):
                yield Violation(path, statement.lineno, message)
        if path.startswith(PACKAGE):
            yield from _duplicate_classes(path, module, class_paths)
            yield from _lazy_imports_in_fields(path, module)
        if path.startswith(PACKAGE) and not path.startswith(LINUX_USERS):
            yield from _linux_calls(path, text)
        if path.startswith(PACKAGE) and not path.startswith(HOT_PATHS):
            yield from _unchecked_replacements(path, text)
        if path.startswith(API_USERS):
            yield from _url_literals(path, text)
        if path.startswith(VIEWS) and path not in DETECTORS_BESIDE_VIEWS:
            yield from _verdicts(path, module)
        for line, message in harness_rules.check_module(path, module):
            yield Violation(path, line, message)


def _is_generated(text: str) -> bool:
    return "do not edit" in text[:400].lower()


def _statements(node: ast.AST) -> Iterator[ast.stmt]:
    """Yields all nested statements. It is much faster than `ast.walk`, which visits expressions too."""
    for block in ("body", "handlers", "cases", "orelse", "finalbody"):
        for child in getattr(node, block, ()):
            if isinstance(child, ast.stmt):
                yield child
            yield from _statements(child)


def _check_statement(statement: ast.stmt, *, in_package: bool) -> Iterator[str]:
    if _is_packed(statement):
        yield "bind one name in each statement, unless it swaps values"
    if isinstance(statement, ast.ImportFrom) and statement.module == "__future__":
        yield "delete this import: annotations are evaluated lazily without it"
    if _declares_type_variable(statement):
        yield "declare the type parameter in the brackets of its function, class or alias"
    if not in_package:
        return
    if isinstance(statement, Function) and _returns_failure_as_string(statement):
        yield f"{statement.name} returns a failure as a string: raise, or return `Refusal | None`"
    for word in _WORD.findall(_defined_name(statement)):
        if standard := STANDARD_TERMS.get(word.lower()):
            yield f'write "{standard}" instead of "{word}"'


def _declares_type_variable(statement: ast.stmt) -> bool:
    """A variable with an explicit variance is allowed, because brackets cannot state one."""
    match statement:
        case ast.Assign(value=ast.Call(ast.Name("TypeVar" | "TypeVarTuple" | "ParamSpec")) as call):
            return not any(str(keyword.arg).endswith("variant") for keyword in call.keywords)
    return False


def _is_packed(statement: ast.stmt) -> bool:
    """Returns True for `a, b = x, y`, unless one of the values reads the target of another."""
    match statement:
        case ast.Assign(targets=[ast.Tuple(targets)], value=ast.Tuple(values)):
            if any(isinstance(item, ast.Starred) for item in targets + values):
                return False
            names = [ast.unparse(target) for target in targets]
            return not any(
                ast.unparse(part) in names[:position] + names[position + 1 :]
                for position, value in enumerate(values)
                for part in ast.walk(value)
            )
    return False


def _returns_failure_as_string(function: Function) -> bool:
    """Returns True if the name or the docstring promises a reason, and the string may be absent."""
    if function.returns is None:
        return False
    docstring = ast.get_docstring(function, clean=False) or ""
    if not (_FAILURE_NAME.search(function.name) or _FAILURE_DOCSTRING.search(docstring)):
        return False
    annotation = ast.unparse(function.returns)
    results = [node.value for node in _statements(function) if isinstance(node, ast.Return)]
    return annotation == "str | None" or (annotation == "str" and any(map(_may_be_empty, results)))


def _may_be_empty(expression: ast.expr | None) -> bool:
    match expression:
        case ast.Constant("") | ast.Call(func=ast.Name("next"), args=[_, ast.Constant("")]):
            return True
        case ast.IfExp(body=first, orelse=second):
            return _may_be_empty(first) or _may_be_empty(second)
    return False


def _defined_name(statement: ast.stmt) -> str:
    match statement:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            return name
        case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
            return getattr(target, "id", "") or getattr(target, "attr", "")
    return ""


def _duplicate_classes(path: str, module: ast.Module, seen: dict[str, str]) -> Iterator[Violation]:
    """Yields the public classes whose names are in `seen`, and adds the others with their path."""
    for node in module.body:
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            first_path = seen.setdefault(node.name, path)
            if first_path != path:
                message = f"rename {node.name}: {first_path} has a class of that name"
                yield Violation(path, node.lineno, message)


def _lazy_imports_in_fields(path: str, module: ast.Module) -> Iterator[Violation]:
    """Yields the fields that defeat a lazy import. Structs, named tuples and protocols evaluate them."""
    lazy = {
        alias.asname or alias.name
        for node in module.body
        if isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy
        for alias in node.names
    }
    for node in module.body:
        if lazy and isinstance(node, ast.ClassDef) and (node.bases or node.decorator_list):
            for field in (row for row in node.body if isinstance(row, ast.AnnAssign)):
                if any(getattr(part, "id", "") in lazy for part in ast.walk(field.annotation)):
                    message = "this loads a lazy import: quote the annotation, or drop `lazy`"
                    yield Violation(path, field.lineno, message)


def _unchecked_replacements(path: str, text: str) -> Iterator[Violation]:
    for found in _UNCHECKED_REPLACE.finditer(text):
        number = text.count("\n", 0, found.start()) + 1
        yield Violation(path, number, "use copy.replace, whose field names mypy checks")


def _url_literals(path: str, text: str) -> Iterator[Violation]:
    for number, line in enumerate(text.splitlines(), start=1):
        if "/v1/" in line:
            yield Violation(path, number, "call a method of proconsul.client instead of a path")


def _verdicts(path: str, module: ast.Module) -> Iterator[Violation]:
    """Yields the places where a view assigns a severity, or compares a cause with a constant.

    If a view decides how bad a finding is, the other views disagree with it. So `severity=Severity.WARNING`
    and `row.cause is DISK_LOW` belong in a detector or in the ranking. A view may pass a severity on, as in
    `severity=row.severity`, and compare two findings, as in `row.cause == root.cause`.
    """
    lines = sorted(
        node.lineno
        for node in ast.walk(module)
        if (isinstance(node, ast.Compare) and _compares_cause(node))
        or (isinstance(node, ast.keyword | ast.Assign) and _assigns_severity(node))
    )
    allowed = VERDICTS_IN_VIEWS.get(path, 0)
    if len(lines) < allowed:
        yield Violation(path, 1, f"lower its number in VERDICTS_IN_VIEWS to {len(lines)}")
    elif len(lines) > allowed:
        message = f"a view decides nothing: move this to a detector ({allowed} are allowed here)"
        yield from (Violation(path, line, message) for line in lines)


def _compares_cause(comparison: ast.Compare) -> bool:
    operands = [comparison.left, *comparison.comparators]
    causes = [each for each in operands if _CAUSE.search(ast.unparse(each))]
    return bool(causes) and any(_is_constant(each) for each in operands if each not in causes)


def _is_constant(expression: ast.expr) -> bool:
    """Returns True if the expression has a name in capitals, or a string that is not empty."""
    return any(
        (isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value != "")
        or getattr(node, "id", getattr(node, "attr", "")).isupper()
        for node in ast.walk(expression)
    )


def _assigns_severity(node: ast.keyword | ast.Assign) -> bool:
    name = node.arg if isinstance(node, ast.keyword) else ast.unparse(node.targets[0])
    return str(name).rpartition(".")[2] == "severity" and _is_constant(node.value)


def _linux_calls(path: str, text: str) -> Iterator[Violation]:
    for found in _LINUX_ONLY.finditer(text):
        number = text.count("\n", 0, found.start()) + 1
        yield Violation(path, number, f"{found[0]} assumes Linux: use runtime/portable.py")


def main() -> int:
    """Prints the violations of the whole checkout. Returns the exit status."""
    paths = sorted(path for folder in FOLDERS for path in (ROOT / folder).rglob("*.py"))
    sources = ((str(path.relative_to(ROOT)), path.read_text(encoding="utf-8")) for path in paths)
    violations = list(find_violations(sources))
    for violation in violations:
        print(f"{violation.path}:{violation.line}: {violation.message}")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
