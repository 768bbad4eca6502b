"""Reads the text of ACL policies as Consul's `hcl.Decode` fills its structs. Only for `acl.rules`."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import islice

from proconsul.domain.acl.rules import (
    NAMELESS,
    PolicyRules,
    Resource,
    Rule,
    Rules,
    RulesError,
    Syntax,
)
from proconsul.wire.hcl import HclError, HclNode, Item, Items, Literal, TokenKind, Values, parse

_UNKNOWN_KEYS_MAX = 8
_KEY_CHARS_MAX = 64
_LEGACY_KEYS = frozenset({"keyring", "operator", *(resource.key for resource in Resource)})
_IGNORED_KEYS = ("id", "identity_prefix")
"""They cause no warning. Operators cannot remove the second from the Helm chart's policy."""
_KEYS = {
    Syntax.LEGACY: _LEGACY_KEYS,
    Syntax.CURRENT: _LEGACY_KEYS
    | {*_IGNORED_KEYS, *NAMELESS, *(f"{resource.key}_prefix" for resource in Resource)},
}


def read_rules(text: str, syntax: Syntax) -> PolicyRules:
    """Returns the rules as they are written, without checking them. Raises `RulesError`."""
    try:
        return _decoded(parse(text), syntax)
    except HclError as error:
        raise RulesError(f"Failed to parse ACL rules: {error}") from None


def _decoded(root: Items, syntax: Syntax) -> PolicyRules:
    exact: Rules = {}
    prefix: Rules = {}
    acl = mesh = peering = ""
    fields = _by_field(root)
    unknown = list(islice((key for key in fields if key not in _KEYS[syntax]), _UNKNOWN_KEYS_MAX))
    if syntax is Syntax.CURRENT:
        _text(fields["id"], "id", "root.id")
        nested, values = _matching(fields["revision"], "revision")
        if nested or values:
            first = nested[0].value if nested else values[0]
            at = first.token.at if isinstance(first, Literal) else first.at
            raise HclError(f"At {at}: root.revision: unknown kind to decode into: uint64")
        acl, mesh, peering = (
            _text(fields[key], key, f"root.{key}") for key in ("acl", "mesh", "peering")
        )
    for resource in Resource:
        named = _rules(fields, resource.key, resource, unknown)
        if syntax is Syntax.LEGACY:
            exact[resource] = ()
            prefix[resource] = named
        else:
            exact[resource] = named
            prefix[resource] = _rules(fields, f"{resource.key}_prefix", resource, unknown)
    keyring = _text(fields["keyring"], "keyring", "root.keyring")
    operator = _text(fields["operator"], "operator", "root.operator")
    shown = tuple(dict.fromkeys(key[:_KEY_CHARS_MAX] for key in unknown[:_UNKNOWN_KEYS_MAX]))
    return PolicyRules(
        acl=acl,
        keyring=keyring,
        operator=operator,
        exact=exact,
        prefix=prefix,
        mesh=mesh,
        peering=peering,
        unknown=shown,
        repeated=_repeated_key(root),
    )


def _repeated_key(block: Items) -> str:
    """Returns the first key that has two values in the same block, or ""."""
    seen = set()
    for item in block.items:
        if isinstance(item.value, Items) and (key := _repeated_key(item.value)):
            return key
        if isinstance(item.value, Literal) and item.keys:
            *names, key = (token.value for token in item.keys)
            if (path := (*names, key.casefold())) in seen:
                return key[:_KEY_CHARS_MAX]
            seen.add(path)
    return ""


def _by_field(root: Items) -> defaultdict[str, Items]:
    """Groups the items by field, so that long policies need not be searched for every field."""
    found: defaultdict[str, list[Item]] = defaultdict(list)
    for item in root.items:
        if item.keys:
            found[item.keys[0].value.casefold()].append(item)
    none = Items((), root.brace)
    return defaultdict(
        lambda: none, {key: Items(tuple(items), root.brace) for key, items in found.items()}
    )


def _matching(items: Items, name: str) -> tuple[list[Item], list[HclNode]]:
    """Returns the items of a field with further keys, and its values."""
    nested: list[Item] = []
    values: list[HclNode] = []
    for item in items.items:
        key = item.keys[0].value if item.keys else ""
        if key == name or (len(key) == len(name) and key.casefold() == name.casefold()):
            if len(item.keys) > 1:
                nested.append(Item(item.keys[1:], item.value))
            else:
                values.append(item.value)
    return nested, values


_GO_NODES = {Literal: "LiteralType", Items: "ObjectList", Values: "ListType"}


def _text(items: Items, name: str, path: str) -> str:
    """Returns the text of a field. If it is assigned several times, the last one counts."""
    nested, values = _matching(items, name)
    if nested:
        at = nested[0].keys[0].at
        raise HclError(f"At {at}: {path}: unknown type for string *ast.ObjectList")
    text = ""
    for value in values:
        if not isinstance(value, Literal) or value.token.kind in {TokenKind.BOOL, TokenKind.FLOAT}:
            at = value.token.at if isinstance(value, Literal) else value.at
            type_ = _GO_NODES[type(value)]
            raise HclError(f"At {at}: {path}: unknown type for string *ast.{type_}")
        text = value.token.value
    return text


def _rules(
    fields: Mapping[str, Items], key: str, resource: Resource, unknown: list[str]
) -> tuple[Rule, ...]:
    """Returns the rules under `key`, and adds the unknown keys within them to `unknown`."""
    if key not in fields:
        return ()
    path = f"root.{key}"
    nested, values = _matching(fields[key], key)
    rules = _numbered(nested, path, resource, unknown)
    for value in values:
        if isinstance(value, Literal):
            raise HclError(f"At {value.token.at}: unknown slice type: *ast.LiteralType")
        if isinstance(value, Values):
            _refuse_list(value, path, resource)
            continue
        rules += _numbered(value.items, path, resource, unknown)
    return tuple(rules)


def _numbered(
    items: Iterable[Item], path: str, resource: Resource, unknown: list[str]
) -> list[Rule]:
    return [_rule(item, f"{path}[{at}]", resource, unknown) for at, item in enumerate(items)]


def _refuse_list(value: Values, path: str, resource: Resource) -> None:
    """Refuses a list, because its elements have no name for a rule."""
    for number, item in enumerate(value.values):
        where = f"{path}[{number}]"
        if isinstance(item, Items):
            name_field = resource.value[2]
            raise HclError(f"At {item.at}: {where}: {name_field} asked for 'key', impossible")
        at = item.token.at if isinstance(item, Literal) else item.at
        type_ = _GO_NODES[type(item)]
        raise HclError(f"At {at}: {where}: not an object type for struct (*ast.{type_})")


def _rule(item: Item, path: str, resource: Resource, unknown: list[str]) -> Rule:
    value = item.value
    if len(item.keys) == 2:
        body = Items((Item(item.keys[1:], value),), "-")
    elif isinstance(value, Literal):
        body = Items((item,), "-")
    elif isinstance(value, Values):
        raise HclError(f"At {value.at}: {path}: not an object type for struct (*ast.ListType)")
    else:
        body = value
    policy = _text(body, "policy", f"{path}.Policy")
    intentions = ""
    if resource is Resource.SERVICE:
        intentions = _text(body, "intentions", f"{path}.Intentions")
    known = ("policy", "intentions") if resource is Resource.SERVICE else ("policy",)
    keys = (inner.keys[0].value for inner in body.items[:_UNKNOWN_KEYS_MAX] if inner.keys)
    unknown.extend(f"{resource.key}.{key}" for key in keys if key.casefold() not in known)
    return Rule(item.keys[0].value, policy, intentions)
