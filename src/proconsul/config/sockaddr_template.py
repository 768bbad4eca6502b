"""The part of Go's text/template that address settings need: pipelines, variables, `range`, `with` and `if`.

It knows nothing about addresses; the functions are passed in. Raises `ValueError` for errors in a template.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

type Function = tuple[int, Callable[..., Any]]
"""The number of arguments, including the piped one (-1: any number), and the implementation."""


class _Scope(NamedTuple):
    dot: Any
    variables: dict[str, Any]


type _Value = Callable[[_Scope], Any]
type _Command = Callable[[_Scope, tuple[Any, ...]], Any]
"""Gets the scope and the value from the pipe, if there is one."""
type _Part = Callable[[_Scope], str]

_ACTION = re.compile(
    r"""\{\{(?P<left>-(?=\s))?
        (?P<body>(?:"(?:[^"\\]|\\.)*+" | `[^`]*+` | /\*.*?\*/ | [^"`}] | \}(?!\}))*?)
        (?P<right>(?<=\s)-)?\}\}""",
    re.VERBOSE | re.DOTALL,
)
_TOKEN = re.compile(
    r"""\s*(?:(?P<string>"(?:[^"\\]|\\.)*+") | `(?P<raw>[^`]*+)` | (?P<number>[+-]?\d+)
        | (?P<name>[A-Za-z_]\w*) | (?P<field>(?:\$\w*)?\.[A-Za-z]\w*) | (?P<variable>\$\w*) | (?P<dot>\.)
        | (?P<sign>:=|[|()=,]))\s*""",
    re.VERBOSE | re.DOTALL,
)
_BLOCKS = ("range", "with", "if")


type TemplateField = Callable[[Any, str], Any]
"""Returns the field `.NAME` of a value. Raises `ValueError`."""


def render(text: str, dot: Any, functions: Mapping[str, Function], field: TemplateField) -> str:
    """Returns the text with its templates replaced. Raises `ValueError`."""
    parser = _Parser(_chunks(text), functions, field)
    template, end = parser.parts()
    if end:
        raise ValueError(f"unexpected {{{{{end}}}}}")
    return template(_Scope(dot, {"$": dot}))


def shown(value: Any) -> str:
    """Returns a value as Go prints it."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _chunks(text: str) -> Iterator[tuple[str, str | None]]:
    """Yields literal text and the action after it, which is None after the last text."""
    offset = 0
    trim = False
    for action in _ACTION.finditer(text):
        literal = text[offset : action.start()]
        literal = literal.lstrip() if trim else literal
        yield (literal.rstrip() if action["left"] else literal), action["body"].strip()
        offset = action.end()
        trim = bool(action["right"])
    rest = text[offset:]
    if "{{" in rest:
        raise ValueError(f"unterminated template in {text!r}")
    yield (rest.lstrip() if trim else rest), None


class _Parser:
    def __init__(
        self,
        chunks: Iterator[tuple[str, str | None]],
        functions: Mapping[str, Function],
        field: TemplateField,
    ) -> None:
        self._chunks = chunks
        self._functions = functions
        self._field = field
        self._tokens: list[tuple[str, str]] = []

    def parts(self) -> tuple[_Part, str]:
        """Returns everything up to `end`, `else` or the end of the text, and the word that ended it."""
        found: list[_Part] = []
        for literal, action in self._chunks:
            found.append(_constant(literal))
            if action is None:
                return _joined(found), ""
            if action.startswith("/*"):
                continue
            self._tokens = self._scanned(action)
            word = self._tokens[0][1] if self._tokens and self._tokens[0][0] == "name" else ""
            if word in ("end", "else"):
                return _joined(found), word
            found.append(self._block(word) if word in _BLOCKS else self._text())
        raise AssertionError("the last chunk has no action")

    @staticmethod
    def _scanned(action: str) -> list[tuple[str, str]]:
        tokens: list[tuple[str, str]] = []
        offset = 0
        while offset < len(action):
            match = _TOKEN.match(action, offset)
            if match is None or match.lastgroup is None:
                raise ValueError(f"unexpected {action[offset:]!r} in {{{{ {action} }}}}")
            tokens.append((match.lastgroup, match[match.lastgroup]))
            offset = match.end()
        return tokens

    def _accept(self, sign: str) -> bool:
        if self._tokens and self._tokens[0] == ("sign", sign):
            del self._tokens[0]
            return True
        return False

    def _whole(self) -> tuple[list[str], _Value]:
        """Parses the rest of the action: a pipeline, and the variables that it sets. `range` may set two."""
        variables: list[str] = []
        match self._tokens:
            case [("variable", name), ("sign", ":=" | "="), *rest]:
                variables = [name]
                self._tokens = rest
            case [("variable", at), ("sign", ","), ("variable", name), ("sign", ":="), *rest]:
                variables = [at, name]
                self._tokens = rest
            case _:
                pass
        value = self._pipeline()
        if self._tokens:
            raise ValueError(f"unexpected {self._tokens[0][1]!r}")
        return variables, value

    def _text(self) -> _Part:
        variables, value = self._whole()

        def text(scope: _Scope) -> str:
            found = value(scope)
            if variables:
                scope.variables[variables[-1]] = found
                return ""
            if not isinstance(found, str | int):
                raise ValueError('the result of a template must be text: add | attr "address"')
            return shown(found)

        return text

    def _block(self, word: str) -> _Part:
        del self._tokens[0]
        variables, value = self._whole()
        body, end = self.parts()
        otherwise: _Part = _joined([])
        if end == "else":
            otherwise, end = self.parts()
        if end != "end":
            raise ValueError(f"{{{{ {word} }}}} without {{{{ end }}}}")

        def run(scope: _Scope) -> str:
            found = value(scope)
            if not found:
                return otherwise(scope)
            if word == "if":
                return body(scope)
            items = found if word == "range" else [found]
            parts = []
            for at, item in enumerate(items):
                set_here = dict(zip(reversed(variables), (item, at), strict=False))
                parts.append(body(_Scope(item, {**scope.variables, **set_here})))
            return "".join(parts)

        return run

    def _pipeline(self) -> _Value:
        commands = [self._command()]
        while self._accept("|"):
            commands.append(self._command())

        def run(scope: _Scope) -> Any:
            piped: tuple[Any, ...] = ()
            for command in commands:
                piped = (command(scope, piped),)
            return piped[0]

        return run

    def _command(self) -> _Command:
        if self._tokens and self._tokens[0][0] == "name":
            name = self._tokens.pop(0)[1]
            arguments: list[_Value] = []
            while self._tokens and self._tokens[0] not in (("sign", "|"), ("sign", ")")):
                arguments.append(self._operand())
            return self._call(name, arguments)
        operand = self._operand()

        def value(scope: _Scope, piped: tuple[Any, ...]) -> Any:
            if piped:
                raise ValueError("only a function can follow |")
            return operand(scope)

        return value

    def _call(self, name: str, arguments: list[_Value]) -> _Command:
        if name not in self._functions:
            raise ValueError(
                f"function {name!r} not defined; there are {', '.join(self._functions)}"
            )
        wanted, function = self._functions[name]

        def call(scope: _Scope, piped: tuple[Any, ...]) -> Any:
            values = [*(argument(scope) for argument in arguments), *piped]
            if wanted not in (-1, len(values)):
                raise ValueError(f"{name} takes {wanted} arguments, not {len(values)}")
            return function(*values)

        return call

    def _operand(self) -> _Value:
        kind, text = self._tokens.pop(0) if self._tokens else ("", "")
        match kind:
            case "string":
                return _constant(json.loads(text))
            case "raw":
                return _constant(text)
            case "number":
                return _constant(int(text))
            case "dot":
                return lambda scope: scope.dot
            case "field":
                owner, _, name = text.partition(".")
                return lambda scope: self._field(
                    _variable(scope, owner) if owner else scope.dot, name
                )
            case "variable":
                return lambda scope: _variable(scope, text)
            case "name":
                call = self._call(text, [])
                return lambda scope: call(scope, ())
            case "sign" if text == "(":
                inner = self._pipeline()
                if self._accept(")"):
                    return inner
        raise ValueError(f"unexpected {text!r}" if text else "a value is missing")


def _joined(parts: list[_Part]) -> _Part:
    return lambda scope: "".join(part(scope) for part in parts)


def _constant(value: Any) -> _Value:
    return lambda _: value


def _variable(scope: _Scope, name: str) -> Any:
    if name not in scope.variables:
        raise ValueError(f"undefined variable {name}")
    return scope.variables[name]
