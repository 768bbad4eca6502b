"""Converts rules from before Consul 1.4 to the current syntax (`TranslateLegacyRules` in acl/policy.go).

In old rules, `key "a"` had the meaning of today's `key_prefix "a"`. The layout of the result is that of
Consul's printer. Comments are lost, because the parser ignores them.
"""

from __future__ import annotations

from itertools import groupby

from proconsul.domain.acl.rules import RulesError
from proconsul.util.steps import Steps, emptied, finished, mapped
from proconsul.wire.hcl import HclError, Item, Items, Literal, Node, Token, Values, parse_in_steps

_RENAMED = {
    name: f"{name}_prefix"
    for name in ("agent", "key", "node", "query", "service", "session", "event")
}
_INDENT = "  "


def translate_legacy_rules(text: str) -> str:
    """Returns the rules in the current syntax. Raises `RulesError`."""
    return finished(translation_steps(text))


def translation_steps(text: str) -> Steps[str]:
    """Does the same as `translate_legacy_rules`, in steps."""
    try:
        items = list((yield from parse_in_steps(text)).items)
    except HclError as error:
        raise RulesError(f"Failed to parse rules: {error}") from None
    translated = yield from mapped(items, lambda item: _item(item, ""))
    yield from emptied(items)
    return "\n\n".join(translated)


def _item(item: Item, indent: str, width: int = 0) -> str:
    keys = " ".join((_first(item.keys[0]), *(key.text for key in item.keys[1:])))
    assigned = "" if isinstance(item.value, Items) else "= "
    return f"{indent}{keys.ljust(width)} {assigned}{_value(item.value, indent)}"


def _first(key: Token) -> str:
    name = key.value
    return _RENAMED.get(name, "policy" if name == "policy" else key.text)


def _value(node: Node, indent: str) -> str:
    if isinstance(node, Literal):
        return node.token.text
    if isinstance(node, Values):
        return "[" + ", ".join(_value(value, indent) for value in node.values) + "]"
    return _object(node, indent)


def _object(node: Items, indent: str) -> str:
    """Returns the text of an object. The `=` of successive assignments are in the same column."""
    if not node.items:
        return "{}"
    inner = indent + _INDENT
    parts = []
    for is_block, group in groupby(node.items, lambda item: isinstance(item.value, Items)):
        items = list(group)
        if is_block:
            parts += [_item(item, inner) for item in items]
            continue
        width = max(len(_first(item.keys[0])) for item in items)
        parts.append("\n".join(_item(item, inner, width) for item in items))
    return "{\n" + "\n\n".join(parts) + f"\n{indent}}}"
