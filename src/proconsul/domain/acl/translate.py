"""Converts rules from before Consul 1.4 to the current syntax (`TranslateLegacyRules` in acl/policy.go).

In old rules, `key "a"` had the meaning of today's `key_prefix "a"`. The layout of the result is that of
Consul's printer. Comments are lost, because the parser ignores them.
"""

from collections.abc import Sequence
from itertools import groupby

from proconsul.domain.acl.rules import RulesError
from proconsul.wire.hcl import HclError, HclNode, Item, Items, Literal, Token, Values, parse

_RENAMED = {
    name: f"{name}_prefix"
    for name in ("agent", "key", "node", "query", "service", "session", "event")
}
_INDENT = "  "
_WIDTH_MAX = 32
"""Keys are not padded beyond this, because one long key would lengthen every line."""


def translate_legacy_rules(text: str) -> str:
    """Returns the rules in the current syntax. Raises `RulesError`."""
    try:
        return "\n\n".join(_each(parse(text).items, ""))
    except HclError as error:
        raise RulesError(f"Failed to parse rules: {error}") from None


def _each(items: Sequence[Item], indent: str, width: int = 0) -> list[str]:
    """Returns the text of each item. Its keys are padded to `width`."""
    texts = []
    for item in items:
        further = [key.text for key in item.keys[1:]]
        keys = " ".join((_first(item.keys[0]), *further))
        assigned = "" if isinstance(item.value, Items) else "= "
        value = _value(item.value, indent)
        texts.append(f"{indent}{keys.ljust(width)} {assigned}{value}")
    return texts


def _first(key: Token) -> str:
    name = key.value
    return _RENAMED.get(name, "policy" if name == "policy" else key.text)


def _value(node: HclNode, indent: str) -> str:
    if isinstance(node, Literal):
        return node.token.text
    if not isinstance(node, Values):
        return _object(node, indent)
    return "[" + ", ".join(_value(value, indent) for value in node.values) + "]"


def _object(node: Items, indent: str) -> str:
    """Returns the text of an object. The `=` of successive assignments are in the same column."""
    if not node.items:
        return "{}"
    inner = indent + _INDENT
    parts = []
    for is_block, group in groupby(node.items, lambda item: isinstance(item.value, Items)):
        items = list(group)
        if is_block:
            parts += _each(items, inner)
            continue
        widths = [len(_first(item.keys[0])) for item in items]
        parts.append("\n".join(_each(items, inner, min(max(widths), _WIDTH_MAX))))
    return "{\n" + "\n\n".join(parts) + f"\n{indent}}}"
