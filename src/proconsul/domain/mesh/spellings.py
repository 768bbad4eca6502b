"""How intentions, JWTs and rate limits read paths, queries, hosts, methods and the names of headers.

Proxies pass requests on unchanged, and applications differ in how they decode them. So a restriction
covers every spelling that some application takes for its subject. An allowance covers only the spelling
that it names, and only if no application reads it as something else.

All patterns have RE2's syntax, and match a whole value. Those for paths ignore a query.

A restriction of a path covers any case, also by Unicode's rules, repeated percent-encoding, repeated slashes
and backslashes, parameters after `;`, a leading `//host`, and what parsers trim or drop. A `..` counts as
removing any number of segments. `Invert` swaps restriction and allowance for one header. In an intention, a
malformed host counts as every restricted one.

A regular expression that allows covers no path with a dot segment or a backslash. One that restricts also
covers the unusual paths that have its literal beginning in any spelling.

See docs/design/calls.md.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import product
from urllib.parse import unquote, unquote_plus

from proconsul.domain.golang.regexp import SIZE_MAX, compile_regexp

SPELLED_CHARS_MAX = 256
"""Bounds the size of a pattern. A longer restriction covers all that begins with this many characters."""
WORD_MARKS = "-_."
"""CGI and WSGI read a dash in a header's name as an underscore, and PHP also a dot."""
WORD_BREAKS_MAX = 5
"""If a name has more `WORD_MARKS` than this, not all of its spellings are listed."""
HOST_HEADERS = ("host", ":authority")
PATH_HEADERS = ("path_info", "script_name")
"""gunicorn lets a caller on its own host, such as a sidecar, change the path with these headers."""

_TWINS_MAX = 256
_PERCENT = "%(25)*"  # A proxy and the application behind it may both decode.
_HIDDEN_SLASH = rf"\\|{_PERCENT}(2f|5c)"
_SLASH = f"(/|{_HIDDEN_SLASH})"
_LINE_BREAK = f"{_PERCENT}0[9ad]"
"""Also a tab. Parsers of URLs drop these anywhere, and nginx may have decoded the path for them."""
_DOT = rf"(({_LINE_BREAK})*(\.|{_PERCENT}2e))"
_DISCARDED = f"(([^?]*{_SLASH}{_DOT})?{_DOT})?"
"""Nothing, `.`, or anything up to a `..`. No regular expression can count how many segments that removes."""
_BLANKS = f"({_PERCENT}([01][0-9a-f]|20))*"
_EMPTY_SEGMENT = f"{_BLANKS}((;|{_PERCENT}3b)[^/?]*)?{_SLASH}"
_SEPARATOR = f"({_DISCARDED}{_EMPTY_SEGMENT})"
_AUTHORITY = f"({_SEPARATOR}+{_EMPTY_SEGMENT}{_SEPARATOR}*[^/?]*)*"
"""Parsers of URLs read `//x/admin` as `/admin` at the host x, also if decoding has created the `//`."""
_PATH_END = f"{_BLANKS}(([;?]|{_PERCENT}(00|23|3[bf])).*)?"
"""White space, which applications trim, and the characters at which they may cut a path."""
_SEGMENT_END = f"({_BLANKS}{_SLASH}.*|{_PATH_END})"
_MALFORMED = rf"\s|{_PERCENT}[0-9a-f]?{_PERCENT}(0[9ad]|3[0-9]|[46][1-6])"
"""White space, which parsers drop anywhere, or an escape with an escaped digit, such as `%%361` for `a`."""
_UNREADABLE = f"[^?]*([^!-~]|{_MALFORMED}).*"
"""No client encodes a URL in this way, so such a path counts as every restricted one."""
_NEEDLESS_ESCAPE = "%(2[de]|3[0-9]|[46][1-9a-f]|5[0-9af]|7[0-9ae])"
_FOREIGN_CASES = {"i": "\u0130\u0131", "k": "\u212a", "s": "\u017f"}
"""Unicode's case mappings turn these into ASCII letters."""

ANY_TEXT = "(?s).*"
"""Older Envoys read values as UTF-8. There, other bytes match no pattern, not even this one."""
UNRESOLVED_PATH = rf"(?i)[^?]*({_SLASH}{_DOT}{{1,2}}{_SEGMENT_END}|(\\|{_MALFORMED}).*)"
"""Paths with a dot segment in any spelling, a backslash, or a malformed part."""
UNNORMALIZED_PATH = f"{UNRESOLVED_PATH}|[^?]*(//|%2f|%5c|{_NEEDLESS_ESCAPE}).*"
"""Also those with an empty segment, an escaped slash, or an escape that no URL needs."""
UNUSUAL_PATH = f"{UNNORMALIZED_PATH}|{_UNREADABLE}|[^?]*(;|%3b|{_LINE_BREAK}).*"
"""Also those with a parameter, a line break, or bytes outside of ASCII."""
VALID_HOST = r"(([\w~-]+\.)*[\w~-]*|\[[0-9A-Fa-f:.]+\])(:[0-9]*)?"
"""All parsers find the same name in such a value."""


def path_spellings(path: str, *, is_prefix: bool) -> str:
    """Returns the pattern for all that an application may take for a path, or for one with a prefix.

    A prefix consists of characters. If it ends with a slash, it also covers the path without that slash.
    """
    decoded = unquote(path, errors="surrogateescape")
    if len(decoded) > SPELLED_CHARS_MAX:
        decoded = decoded[:SPELLED_CHARS_MAX]
        is_prefix = True
    is_directory = bool(re.search(r"[^/]/\Z", decoded))
    stem = decoded[:-1] if is_directory or decoded == "/" else decoded
    prefix_end = _SEGMENT_END if is_directory else ".*"
    end = prefix_end if is_prefix else f"{_SEPARATOR}*{_DISCARDED}{_PATH_END}"
    return f"(?i){_AUTHORITY}{''.join(map(_character_spellings, stem))}{end}|{_UNREADABLE}"


def spellings_before_rewrite(path: str, rewrite: str) -> str:
    """Returns a pattern that covers all paths which may become this one if `rewrite` replaces a prefix.

    They have its last segment, unless the rewrite may supply a part of that.
    """
    name = fold_path(path).rstrip("/").rpartition("/")[2][:SPELLED_CHARS_MAX]
    *directories, partial_name = rewrite.lower().split("/")
    is_plain = re.fullmatch(r"[\w/.-]*", rewrite, re.ASCII)
    if not is_plain or name in directories or (partial_name and name.startswith(partial_name)):
        return ".*"
    return f"(?i)[^?]*{''.join(map(_character_spellings, name))}.*|{_UNREADABLE}"


@lru_cache(256)
def _character_spellings(character: str) -> str:
    if character in "/\\":
        return f"{_SEPARATOR}+"
    lower = character.lower()
    escapes = _escapes(character, lower, character.upper(), *_FOREIGN_CASES.get(lower, ""))
    is_literal = "!" <= character <= "~" and character != "?"
    literal = f"{re.escape(character)}|" if is_literal else ""
    return f"({_LINE_BREAK})*({literal}{escapes})"


def _escapes(*characters: str) -> str:
    codes = sorted({each.encode(errors="surrogateescape").hex("%") for each in characters})
    return f"%({'|'.join(codes)})".replace("%", _PERCENT)


def parameter_spellings(name: str, value: str | None = None) -> str:
    """Returns the pattern for the targets in whose query an application may find a parameter.

    Both arguments are written as in a URL. Without `value`, any value matches.
    """
    end = "([=&;].*)?"
    if value:
        is_whole = len(unquote_plus(value)) <= SPELLED_CHARS_MAX
        end = f"={_query_spellings(value, any_case=False)}{'([&;].*)?' if is_whole else '.*'}"
    elif value is not None:
        end = "=?([&;].*)?"
    return rf"(?i)[^?]*\?(.*[&;])?{_parameter_name(name)}{end}"


def repeated_parameters(names: Iterable[str]) -> str:
    """Returns the pattern for the targets with one of them twice. Envoy reads the first, and PHP the last."""
    twice = "|".join(f"{name}([=&;].*)?[&;]{name}" for name in map(_parameter_name, names))
    return rf"(?i)[^?]*\?(.*[&;])?({twice})([=&;].*)?"


def unusual_parameters(names: Iterable[str]) -> str:
    """Returns the pattern for the targets that repeat one of them, or whose query has a needless escape."""
    return rf"{repeated_parameters(names)}|[^?]*\?.*{_NEEDLESS_ESCAPE}.*"


def _parameter_name(name: str) -> str:
    """The name counts in any case for nginx, and with an index such as `[0]` for Express and PHP."""
    is_whole = len(unquote_plus(name)) <= SPELLED_CHARS_MAX
    rest = rf"((\[|{_PERCENT}5b)[^=&]*)?" if is_whole else "[^=&]*"
    return _query_spellings(name, any_case=True) + rest


def _query_spellings(written: str, *, any_case: bool) -> str:
    pattern = ""
    for character in unquote_plus(written, errors="surrogateescape")[:SPELLED_CHARS_MAX]:
        literal = re.escape(character.replace(" ", "+")) if character.isascii() else "[^!-~]+"
        if any_case:
            pattern += f"({literal}|{_escapes(character, character.swapcase())})"
        else:
            pattern += f"((?-i:{literal})|{_escapes(character)})"
    return pattern


def traversals(prefix: str) -> str:
    """Returns the pattern for the paths that begin with a prefix, but may leave it by `..`.

    A `..` is harmless if it removes a plain word behind the prefix, as in `/prefix/word/../x`.
    """
    directory, _, partial_name = prefix.rpartition("/")
    if len(directory) > SPELLED_CHARS_MAX:
        return UNRESOLVED_PATH
    own_name = "|/[^/?]*" if partial_name else ""
    before_dots = rf"(([^?]*(/|[^\w/?-][^/?]*){own_name})?/|[^?]*({_HIDDEN_SLASH}))"
    return (
        rf"(?i){re.escape(directory)}({before_dots}{_DOT}{{2}}{_SEGMENT_END}|[^?]*({_MALFORMED}).*)"
    )


def fold_path(path: str) -> str:
    """Returns the form in which the paths of two rules are compared: decoded, and in lower case."""
    return re.sub(r"((;[^/]*)?[/\\])+", "/", unquote(path).lower())


def host_spellings(kind: str, value: str) -> str:
    """Returns the pattern for a condition on the host, in any case, and with a final dot or a port.

    `kind` is "exact", "prefix", "suffix" or "contains". If `value` has a port, only that port matches.
    """
    name, colon, port = re.findall(r"(?s)\A(.*?)(?:(:)([0-9]*))?\Z", value)[0]
    start = ".*" if kind in ("suffix", "contains") else ""
    is_open = kind in ("prefix", "contains")
    if is_open and not colon:
        return f"(?i){start}{re.escape(name)}.*"
    ports = f":0*{port}" if colon else "(:[0-9]*)?"
    return rf"(?i){start}{re.escape(name.removesuffix('.'))}\.?{ports}{'.*' if is_open else ''}"


def method_spellings(methods: Iterable[str]) -> str:
    """Returns the pattern for methods in any case. Frameworks run the handler of GET for HEAD."""
    return "(?i)" + "|".join("GET|HEAD" if name == "GET" else re.escape(name) for name in methods)


def header_twins(*names: str) -> list[str]:
    """Returns the other names that applications map to the same variables, such as `x_id` for `X-Id`."""
    twins: set[str] = set()
    for name in names:
        first, *words = re.split(f"[{WORD_MARKS}]", name.lower())
        for marks in (WORD_MARKS, "-_", *WORD_MARKS):
            if len(marks) ** len(words) <= _TWINS_MAX:
                choices = ([mark + word for mark in marks] for word in words)
                twins.update(map("".join, product([first], *choices)))
    return sorted(twins.difference(map(str.lower, names)))


def fits(pattern: str, value: str) -> bool:
    """Evaluates a pattern of this module as Envoy does. Raises `RegexpError` if it is too large."""
    return bool(compile_regexp(f"^(?:{pattern})$", 4 * SIZE_MAX).select([value]))
