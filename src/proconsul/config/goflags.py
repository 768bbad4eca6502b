"""Parses command-line flags like Go's `flag` package.

It accepts `-flag`, `--flag`, `-flag=value` and `-flag value`. A boolean can only have a value after `=`.
Parsing stops at the first argument that is not a flag, and after `--`. Unlike in Go, a flag refuses a second,
different value, unless the caller lists it. The module imports little, because commands must start quickly.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from typing import Any, NamedTuple
lazy import difflib

from proconsul.util import gobool
from proconsul.util.errors import ConfigError
lazy from proconsul.util.goduration import parse_duration


class FlagError(ConfigError):
    """An argument cannot be parsed. The text is that of Go's `flag`."""


def parse_bool(text: str) -> bool:
    """Parses a boolean like strconv.ParseBool. Raises ValueError."""
    if (value := gobool.parse_bool(text)) is None:
        raise ValueError("parse error")
    return value


def parse_int(text: str) -> int:
    """Parses a decimal, 0x, 0o or 0b integer. Raises ValueError("parse error")."""
    try:
        return int(text, 0) if not text.lstrip("+-").startswith("0") or "x" in text else int(text)
    except ValueError:
        raise ValueError("parse error") from None


def parse_uint64(text: str) -> int:
    """Parses a number like strconv.ParseUint with 64 bits. Raises ValueError."""
    value = parse_int(text)
    if value < 0:
        raise ValueError("parse error")
    if value >= 1 << 64:
        raise ValueError("value out of range")
    return value


class Flag(NamedTuple):
    """One flag. `parse` converts the text to the value. With `many`, the values are collected in a list."""

    name: str
    usage: str
    parse: Callable[[str], Any] = str
    default: Any = ""
    many: bool = False
    value_name: str = "value"
    dest: str = ""
    """The name for the value, if it differs from the flag's."""

    @property
    def is_bool(self) -> bool:
        return self.parse is parse_bool


def bool_flag(name: str, usage: str, default: bool = False) -> Flag:
    return Flag(name, usage, parse_bool, default, value_name="")


def string_flag(name: str, usage: str, default: str = "") -> Flag:
    return Flag(name, usage, str, default, value_name="string")


def strings_flag(name: str, usage: str) -> Flag:
    """Creates a flag that may be given several times. Its value is a list."""
    return Flag(name, usage, str, (), many=True)


def uint_flag(name: str, usage: str, default: int = 0) -> Flag:
    return Flag(name, usage, parse_uint64, default, value_name="uint")


def int_flag(name: str, usage: str, default: int = 0) -> Flag:
    return Flag(name, usage, parse_int, default, value_name="int")


def duration_flag(name: str, usage: str, default_s: float) -> Flag:
    """Creates a flag for a Go duration. Its value is in seconds."""
    return Flag(name, usage, parse_duration, default_s, value_name="duration")


class Parsed:
    """The values by flag name, and the remaining arguments."""

    def __init__(self, flags: Sequence[Flag]) -> None:
        self.flags = flags
        self._defaults: dict[str, Any] = {f.name: [] if f.many else f.default for f in flags}
        self.given: dict[str, Any] = {}
        """Only the flags on the command line."""
        self.args: list[str] = []
        self.argv: tuple[str, ...] = ()
        """The unparsed command line."""

    def __getitem__(self, name: str) -> Any:
        return self.given[name] if name in self.given else self._defaults[name]


def parse(
    flags: Sequence[Flag],
    argv: Sequence[str],
    *,
    anywhere: bool = False,
    last_wins: Container[str] = (),
) -> Parsed:
    """Parses `argv`. Raises FlagError with Go's text.

    With `anywhere`, flags may also follow arguments. The flags in `last_wins` may be given again with
    another value, which replaces the earlier one.
    """
    by_name = {f.name: f for f in flags}
    parsed = Parsed(flags)
    parsed.argv = tuple(argv)
    rest = list(argv)
    while rest:
        token = rest[0]
        if len(token) < 2 or token[0] != "-":
            if not anywhere:
                break
            parsed.args.append(rest.pop(0))
            continue
        rest.pop(0)
        if token == "--":
            break
        name = token[2:] if token.startswith("--") else token[1:]
        if not name or name[0] in "-=":
            raise FlagError(f"bad flag syntax: {token}")
        name, equals, text = name.partition("=")
        flag = by_name.get(name)
        if flag is None:
            known = [flag.name for flag in flags]
            raise FlagError(f"flag provided but not defined: -{name}{_suggestion(name, known)}")
        if not equals:
            if flag.is_bool:
                text = "true"
            elif rest:
                text = rest.pop(0)
            else:
                raise FlagError(f"flag needs an argument: -{name}")
        _store(parsed, flag, text, replaces=name in last_wins)
    parsed.args += rest
    return parsed


def _suggestion(name: str, known: Iterable[str]) -> str:
    """Returns a hint with the most similar flag; "" if none is similar."""
    near = difflib.get_close_matches(name, known, n=1)
    return f" (did you mean -{near[0]}?)" if near else ""


def _store(parsed: Parsed, flag: Flag, text: str, *, replaces: bool) -> None:
    try:
        value = flag.parse(text)
    except ValueError as error:
        if flag.is_bool:
            raise FlagError(f'invalid boolean value "{text}" for -{flag.name}: {error}') from None
        raise FlagError(f'invalid value "{text}" for flag -{flag.name}: {error}') from None
    name = flag.dest or flag.name
    if flag.many:
        parsed.given.setdefault(name, []).append(value)
    elif replaces or parsed.given.get(name, value) == value:
        parsed.given[name] = value
    else:  # The values are not shown, because they may be secrets.
        raise FlagError(f"-{flag.name} takes one value, but was given two: leave one out")
