"""Finds, reads and parses configuration files.

In a directory, the *.hcl and *.json files are read in the order of their names, without subdirectories
(`agent/config/builder.go`, sourcesFromPath). Only a file that is named itself may have capitals in its
extension, since a file that a directory has always skipped must not take effect at an upgrade.
"""

import json
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from msgspec import Struct

from proconsul.config.decode import Tree, decode
from proconsul.config.errors import SettingError
from proconsul.config.schema import ROOT
from proconsul.runtime import text_file
from proconsul.util import json_text
from proconsul.util.command_errors import os_reason
from proconsul.util.goquote import go_quote
from proconsul.wire.hcl import HclError, HclNode, Items, Literal, Token, TokenKind, Values, parse

MAX_FILE_BYTES = text_file.BYTES_MAX
BYPRODUCTS = (".#", "._")
"""So begin the names of Emacs's locks, and of the metadata that macOS puts beside a copied file."""
_FORMATS = {".json": "json", ".hcl": "hcl"}

_LAST_COMMA = re.compile(r'("(?:[^"\\]|\\.)*+")|,(?=\s*[}\]])')
"""Group 1 is a string, which must not be changed."""
_HALF_CHARACTER = re.compile("[\ud800-\udc7f\udd00-\udfff]")
"""The surrogates that nothing can encode. The others stand for single bytes."""


class ConfigSource(Struct, frozen=True):
    """A parsed and checked source of settings."""

    name: str
    tree: Tree


def _ignore(_found: str) -> None:
    """Accepts what Consul accepts, so that no agent stops starting."""


def _refuse_half(half: str) -> None:
    raise ValueError(f"the escape {half!a} is not valid Unicode")


def parse_text(text: str, format_: str, name: str) -> ConfigSource:
    """Parses HCL or JSON. `name` is used in errors. Raises SettingError."""
    raw = parse_object(text, format_, name, on_half_character=_ignore)
    return ConfigSource(name, decode(raw, ROOT, name))


def parse_object(
    text: str,
    format_: str,
    name: str,
    on_repeated: Callable[[str], None] = _ignore,
    on_half_character: Callable[[str], None] = _refuse_half,
) -> dict[str, Any]:
    """Parses HCL or JSON without checking the keys. Raises SettingError.

    `on_repeated` gets each key that an object of JSON has twice. `on_half_character` gets the first
    surrogate that an escape has made. If it returns, they all become U+FFFD, as in Go.
    """
    if not text.strip():
        return {}
    try:
        raw = (
            json_text.parse(text, on_repeated)
            if format_ == "json"
            else _parse_hcl(text, on_repeated)
        )
        written = json.dumps(raw, ensure_ascii=False) if "\\" in text else ""
        if half := _HALF_CHARACTER.search(written):
            on_half_character(half[0])
            raw = json.loads(_HALF_CHARACTER.sub("\N{REPLACEMENT CHARACTER}", written))
    except (ValueError, RecursionError, HclError) as error:
        raise SettingError(
            f"failed to parse {name}: {error}", remedy=f"Correct the {format_.upper()} syntax"
        ) from None
    if not isinstance(raw, dict):
        raise SettingError(
            f"failed to parse {name}: the top level must be an object",
            remedy="Enclose the settings in { ... }",
        )
    return raw


def _parse_hcl(text: str, on_repeated: Callable[[str], None]) -> object:
    if text.lstrip().startswith("{"):
        # JSON. Consul's parser for HCL allows a comma at the end of a list there, unlike the one for .json
        # files
        return json_text.parse(_LAST_COMMA.sub(lambda found: found[1] or " ", text), on_repeated)
    return _object(parse(text, chars_max=MAX_FILE_BYTES))


def _object(items: Items) -> dict[str, object]:
    """Joins repeated blocks and lists to one list. A repeated scalar overrides the earlier one."""
    out: dict[str, object] = {}
    for item in items.items:
        first, *others = (key.value for key in item.keys)
        value = _plain(item.value)
        for key in reversed(others):
            value = {key: value}
        if first in out and isinstance(value, dict | list):
            out[first] = [*_listed(out[first]), *_listed(value)]
        else:
            out[first] = value
    return out


def _plain(node: HclNode) -> object:
    match node:
        case Items():
            return _object(node)
        case Values():
            return [_plain(value) for value in node.values]
        case Literal(token):
            return _scalar(token)


def _scalar(token: Token) -> object:
    match token.kind:
        case TokenKind.BOOL:
            return token.value == "true"
        case TokenKind.FLOAT:
            return float(token.value)
        case TokenKind.NUMBER:
            digits = token.value.removeprefix("-")
            octal = len(digits) > 1 and digits.isdigit() and digits.startswith("0")
            return int(token.value, 8 if octal else 0)
        case _:
            return token.value


def _listed(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]


def read_paths(paths: Iterable[str], format_: str, warnings: list[str]) -> list[ConfigSource]:
    """Reads files and directories in the given order. With `format_` "", the file's extension decides."""
    sources: list[ConfigSource] = []
    for given in paths:
        path = Path(given)
        try:
            files = (
                sorted((p for p in path.iterdir() if not p.is_dir()), key=lambda p: p.name)
                if path.is_dir()
                else [path]
            )
        except OSError as error:
            raise _unreadable(path, error) from None
        for file in files:
            if file != path and file.name.startswith(BYPRODUCTS):
                warnings.append(f"skipping file {file}, which an editor or macOS has left there")
                continue
            kind = format_ or _FORMATS.get(file.suffix.lower() if file == path else file.suffix, "")
            if not kind:
                if not file.exists():
                    raise _unreadable(file, FileNotFoundError(2, "no such file or directory"))
                if file == path:
                    raise SettingError(
                        f"file {file} has unknown extension; must be .hcl or .json, or config format"
                        " must be set"
                    )
                warnings.append(
                    f"skipping file {file}, extension must be .hcl or .json, or config format must"
                    " be set"
                )
                continue
            sources.append(_read(file, kind, warnings))
    return sources


def _read(file: Path, format_: str, warnings: list[str]) -> ConfigSource:
    try:
        text = text_file.read(file)
    except text_file.NotTextError as error:
        raise SettingError(f"failed to parse {error}") from None
    except OSError as error:
        raise _unreadable(file, error) from None

    def warn(key: str) -> None:
        warnings.append(f"{file} has {go_quote(key)} twice in one object, and only the last counts")

    def warn_of_half(half: str) -> None:
        warnings.append(
            f"{file} has the escape {half!a}, which is not valid Unicode and is replaced"
        )

    name = str(file)
    raw = parse_object(text, format_, name, warn, warn_of_half)
    return ConfigSource(name, decode(raw, ROOT, name))


def _unreadable(path: Path, error: OSError) -> SettingError:
    return SettingError(
        f"config: Open failed on {path}. open {path}: {os_reason(error)}",
        remedy="Name a file or directory that the agent may read",
    )
