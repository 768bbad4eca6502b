"""Parses the text of a file with one config entry, for `config write` and for directories of entries."""

import json
import re
from contextlib import suppress
from typing import Any

from proconsul.config.errors import SettingError
from proconsul.config.sources import MAX_FILE_BYTES, parse_object
from proconsul.wire import hcl

_JSON = re.compile(r"(?:\s|(?:#|//|```).*+)*+\{")
"""Comments and fences before the brace are errors, which the parser of JSON explains best."""
_LEADING_ZERO = re.compile(r"\b0[0-9]+")


def parse_entry_text(text: str, name: str) -> dict[str, Any]:
    """Returns the unchecked fields of HCL or JSON. `name` is used in errors. Raises `SettingError`.

    HCL would join two entries into one, which has the name of the last and the sources of both.
    """
    if re.match(r"\s*\[", text):
        raise SettingError("it is a list: give each entry its own file, without [ ]")

    def refuse(key: str) -> None:
        raise SettingError(f'it has "{key}" twice in one object, so one value would be lost')

    is_json = _JSON.match(text) is not None
    if not is_json and _LEADING_ZERO.search(text):
        with suppress(hcl.HclError, RecursionError):  # The next step reports those.
            _refuse_octal_ports(hcl.parse(text, chars_max=MAX_FILE_BYTES))
    raw = parse_object(text, "json" if is_json else "hcl", name, refuse)
    try:
        written = json.dumps(raw, ensure_ascii=False, allow_nan=False)
    except ValueError:
        raise SettingError("it has NaN or an infinite number: write a finite one") from None
    if half := re.search("[\ud800-\udfff]", written):
        raise SettingError(f"the escape {half[0]!a} is not valid Unicode")
    root = None if is_json or not raw else hcl.parse(text, chars_max=MAX_FILE_BYTES)
    keys = [key.lower() for key in (raw if root is None else _keys(root))]
    if keys.count("kind") > 1 or keys.count("name") > 1:
        raise SettingError("it has several entries: give each its own file")
    if root is not None:
        _refuse_joined_blocks(root)
    return raw


def _keys(block: hcl.Items) -> list[str]:
    return [item.keys[0].value for item in block.items]


def _refuse_octal_ports(node: hcl.HclNode, key: str = "") -> None:
    """HCL reads `Ports = [0502]` as 322, which would open another port of a device."""
    match node:
        case hcl.Items():
            for item in node.items:
                _refuse_octal_ports(item.value, item.keys[-1].value.lower())
        case hcl.Values():
            for value in node.values:
                _refuse_octal_ports(value, key)
        case hcl.Literal(token) if key == "ports" and token.kind is hcl.TokenKind.NUMBER:
            if _LEADING_ZERO.fullmatch(token.value):
                raise SettingError(
                    f'HCL reads the port {token.value} as an octal number: write "{int(token.value)}"'
                )


def _refuse_joined_blocks(node: hcl.HclNode) -> None:
    """Without braces between two sources, the second would replace the first."""
    if isinstance(node, hcl.Values):
        for value in node.values:
            _refuse_joined_blocks(value)
    elif isinstance(node, hcl.Items):
        if max(map(_keys(node).count, ("Name", "name"))) > 1:
            raise SettingError(f"the block at {node.at} has two names: give each its own braces")
        for item in node.items:
            _refuse_joined_blocks(item.value)
