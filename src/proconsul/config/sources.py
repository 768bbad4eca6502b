"""Finds, reads and parses configuration files.

In a directory, the *.hcl and *.json files are read in the order of their names, without subdirectories
(`agent/config/builder.go`, sourcesFromPath).
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from msgspec import Struct

from proconsul.config.decode import Tree, decode
from proconsul.config.errors import SettingError
from proconsul.config.schema import ROOT
from proconsul.wire.hcl import HclError, HclNode, Items, Literal, Token, TokenKind, Values, parse

MAX_FILE_BYTES = 16 * 1024 * 1024
"""No configuration is larger. A larger file is probably a device or a log."""


_LAST_COMMA = re.compile(r'("(?:[^"\\]|\\.)*+")|,(?=\s*[}\]])')
"""Group 1 is a string, which must not be changed."""


class ConfigSource(Struct, frozen=True):
    """A parsed and checked source of settings."""

    name: str
    tree: Tree


def parse_text(text: str, format_: str, name: str) -> ConfigSource:
    """Parses HCL or JSON. `name` is used in errors. Raises SettingError."""
    return ConfigSource(name, decode(parse_object(text, format_, name), ROOT, name))


def parse_object(text: str, format_: str, name: str) -> dict[str, Any]:
    """Parses HCL or JSON without checking the keys. Raises SettingError."""
    if not text.strip():
        return {}
    try:
        raw = json.loads(text) if format_ == "json" else _parse_hcl(text)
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


def _parse_hcl(text: str) -> object:
    if text.lstrip().startswith("{"):
        # JSON. Consul's parser for HCL allows a comma at the end of a list there, unlike the one for .json
        # files
        return json.loads(_LAST_COMMA.sub(lambda found: found[1] or " ", text))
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
            kind = format_ or {".json": "json", ".hcl": "hcl"}.get(file.suffix, "")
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
            sources.append(parse_text(_read(file), kind, str(file)))
    return sources


def _read(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            data = stream.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise _unreadable(file, error) from None
    if len(data) > MAX_FILE_BYTES:
        raise SettingError(
            f"config: {file} is larger than {MAX_FILE_BYTES} bytes",
            remedy="Name a configuration file",
        )
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise SettingError(
            f"failed to parse {file}: {error}", remedy="Save the file as UTF-8"
        ) from None


def _unreadable(path: Path, error: OSError) -> SettingError:
    reason = (error.strerror or str(error)).lower()
    return SettingError(
        f"config: Open failed on {path}. open {path}: {reason}",
        remedy="Name a file or directory that the agent may read",
    )
