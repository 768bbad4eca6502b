"""The tokens of HCL version 1, with the positions in Go's error texts."""

import re
from enum import Enum

import msgspec

from proconsul.util import typography
from proconsul.util.errors import WireError


class HclError(WireError):
    """The text is not HCL. The error names the position."""


class TokenKind(Enum):
    """The types of tokens, with their names in error texts."""

    EOF = "EOF"
    IDENT = "IDENT"
    NUMBER = "NUMBER"
    FLOAT = "FLOAT"
    BOOL = "BOOL"
    STRING = "STRING"
    HEREDOC = "HEREDOC"
    LBRACK = "LBRACK"
    RBRACK = "RBRACK"
    LBRACE = "LBRACE"
    RBRACE = "RBRACE"
    COMMA = "COMMA"
    ASSIGN = "ASSIGN"
    PERIOD = "PERIOD"
    ADD = "ADD"
    SUB = "SUB"


class Token(msgspec.Struct, frozen=True, gc=False):
    """One token. `start` is its offset in the text. `at` is line and column, or "-" in JSON."""

    kind: TokenKind
    text: str
    value: str
    """The decoded value of a string; otherwise the same as `text`."""
    start: int
    at: str

    def shown(self) -> str:
        """Returns the token as Go prints it."""
        return f"{self.at} {self.kind.value} {self.text}"


_PUNCTUATION = {
    "[": TokenKind.LBRACK, "]": TokenKind.RBRACK, "{": TokenKind.LBRACE, "}": TokenKind.RBRACE,
    ",": TokenKind.COMMA, "=": TokenKind.ASSIGN, ".": TokenKind.PERIOD, "+": TokenKind.ADD,
    "-": TokenKind.SUB,
}  # fmt: skip
_OPEN_ENDED = frozenset({TokenKind.IDENT, TokenKind.BOOL, TokenKind.NUMBER, TokenKind.FLOAT})
"""Tokens that end only where another one begins."""
_SKIPPED = re.compile(r"(?:[ \t\r\n]++|#[^\n]*+|//[^\n]*+|(?>/\*.*?\*/))++", re.DOTALL)
_IDENTIFIER = re.compile(r"[^\W\d][\w.\-]*")
_NUMBER = re.compile(
    r"-?(?:0[xX][0-9a-fA-F]+|[0-9]+(?P<fraction>\.[0-9]*)?(?P<exponent>[eE][+-]?[0-9]*)?)"
    r"|\.[0-9]+(?:[eE][+-]?[0-9]*)?"
)
_PLAIN_STRING = re.compile(r'"((?:[^"\\\n$]++|\$(?!\{)){0,4096}+)"')
_ESCAPE = re.compile(r'\\(?:[abfnrtv\\"]|[0-7]{3}|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})')
_HIGH_BYTES = re.compile(r"(?:\\[23][0-7]{2}|\\x[89a-fA-F][0-9a-fA-F])+")
_LATIN_1 = {0xDC00 + byte: byte for byte in range(0x80, 0x100)}
_ESCAPED = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_ANCHOR = re.compile(r"<<(-?\w++)\r?\n")
_WORD_LINE = re.compile(r"^[ \t\r\f\v]*+(\w++)\r*+\n", re.MULTILINE)


class HclScanner:
    """Returns the tokens of a text one after the other. One of them can be put back."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._offset = 0
        self._line = 1
        self._line_start = 0
        self._counted = 0
        self._ends_read = 0
        """Go counts another column each time that it reads the end, for example after a word or a comment."""
        self.token = Token(kind=TokenKind.EOF, text="", value="", start=0, at="1:1")
        self._again = False

    def unscan(self) -> None:
        self._again = True

    def scan(self) -> Token:
        if self._again:
            self._again = False
        else:
            self.token = self._next()
        return self.token

    def _at(self, offset: int) -> str:
        """Returns line and column. Offsets must never decrease."""
        newlines = self._text.count("\n", self._counted, offset)
        if newlines:
            self._line += newlines
            self._line_start = self._text.rindex("\n", self._counted, offset) + 1
        self._counted = max(offset, self._counted)
        return f"{self._line}:{offset - self._line_start + 1}"

    def _fail(self, offset: int, reason: str) -> HclError:
        return HclError(f"At {self._at(offset)}: {reason}")

    def _next(self) -> Token:
        text = self._text
        if (skipped := _SKIPPED.match(text, self._offset)) is not None:
            self._offset = skipped.end()
            if self._offset == len(text) and text[-1] not in " \t\r\n/":
                self._ends_read += 1
        start = self._offset
        if start >= len(text):
            at = self._at(start + self._ends_read)
            self._ends_read += 1
            return Token(TokenKind.EOF, "", "", start, at)
        at = self._at(start)
        first = text[start]
        if (found := _IDENTIFIER.match(text, start)) is not None:
            kind = TokenKind.BOOL if found[0] in {"true", "false"} else TokenKind.IDENT
            return self._made(kind, found.end(), start, at)
        if (found := _NUMBER.match(text, start)) is not None:
            if found[0] == "0" and text[start + 1 : start + 2] in {"x", "X"}:
                raise self._fail(start + 2, "illegal hexadecimal number")
            is_float = first == "." or found["fraction"] or found["exponent"]
            return self._made(
                TokenKind.FLOAT if is_float else TokenKind.NUMBER, found.end(), start, at
            )
        if first == '"':
            return self._string(start, at)
        if first == "<":
            return self._heredoc(start, at)
        if (kind_ := _PUNCTUATION.get(first)) is not None:
            return self._made(kind_, start + 1, start, at)
        if first == "/":
            if text.startswith("/*", start):
                raise self._fail(len(text), "comment not terminated")
            raise self._fail(start, "expected '/' for comment")
        if first == "\0":
            raise self._fail(start, "unexpected null character (0x00)")
        raise self._fail(start, f"illegal char{typography.hint(first)}")

    def _made(
        self, kind: TokenKind, end: int, start: int, at: str, value: str | None = None
    ) -> Token:
        self._offset = end
        if end == len(self._text) and kind in _OPEN_ENDED:
            self._ends_read += 1
        text = self._text[start:end]
        return Token(kind, text, text if value is None else value, start, at)

    def _string(self, start: int, at: str) -> Token:
        if (plain := _PLAIN_STRING.match(self._text, start)) is not None:
            return self._made(TokenKind.STRING, plain.end(), start, at, plain[1])
        text = self._text
        offset = start + 1
        braces = 0
        parts: list[str] = []
        while True:
            char = text[offset : offset + 1]
            if not char or (char == "\n" and not braces):
                raise self._fail(
                    offset, f"literal not terminated{typography.hint(text[start:offset])}"
                )
            if char == '"' and not braces:
                return self._made(TokenKind.STRING, offset + 1, start, at, "".join(parts))
            if char == "\\" and not braces and (run := _HIGH_BYTES.match(text, offset)):
                parts.append(_decoded(run[0]))
                offset = run.end()
                continue
            if char == "\\":
                escape = _ESCAPE.match(text, offset)
                if escape is None:
                    raise self._fail(offset + 1, r"illegal char escape: write a backslash as \\")
                # An interpolation is kept unchanged.
                parts.append(escape[0] if braces else _unescaped(escape[0]))
                offset = escape.end()
                continue
            if not braces and text.startswith("${", offset):
                braces = 1
                char = "${"
            elif braces:
                braces += {"{": 1, "}": -1}.get(char, 0)
            parts.append(char)
            offset += len(char)

    def _heredoc(self, start: int, at: str) -> Token:
        text = self._text
        if not text.startswith("<<", start):
            raise self._fail(start + 1, "heredoc expected second '<', didn't see it")
        anchor = _ANCHOR.match(text, start)
        if anchor is None:
            raise self._fail(start + 2, "invalid characters in heredoc anchor")
        name = anchor[1].removeprefix("-")
        if not name:
            raise self._fail(start + 2, "zero-length heredoc anchor")
        found = next(
            (line for line in _WORD_LINE.finditer(text, anchor.end()) if line[1] == name), None
        )
        if found is None:
            raise self._fail(len(text), "heredoc not terminated")
        body = text[anchor.end() : found.start()]
        if anchor[1].startswith("-"):
            body = _unindented(body, found[0])
        return self._made(TokenKind.HEREDOC, found.end(), start, at, body)


def _unescaped(escape: str) -> str:
    code = escape[1]
    if code in _ESCAPED:
        return _ESCAPED[code]
    if code in '\\"':
        return code
    number = int(escape[1:], 8) if code in "01234567" else int(escape[2:], 16)
    return chr(number) if number < 0x110000 else "\ufffd"


def _decoded(escapes: str) -> str:
    """Reads escaped bytes as UTF-8, as Go does.

    Any other byte is the character with its number, because stored rules deny "büro" as `b\\xfcro`.
    """
    data = "".join(map(_unescaped, _ESCAPE.findall(escapes))).encode("latin-1")
    return data.decode(errors="surrogateescape").translate(_LATIN_1)


def _unindented(body: str, last: str) -> str:
    """Removes the indentation of the closing line of `<<-`, if all lines have it."""
    indent = last[: len(last) - len(last.lstrip(" \t"))]
    lines = body.split("\n")
    if not indent or any(line and not line.startswith(indent) for line in lines):
        return body
    return "\n".join(line.removeprefix(indent) for line in lines)
