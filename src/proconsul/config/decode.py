"""Checks parsed settings against the schema and normalises their keys.

As in Consul's decoder, upper and lower case in keys are equal. The result has the same structure as the file,
but durations become seconds (float).
"""

from collections.abc import Iterator, Mapping
from typing import Any
lazy import difflib

from proconsul.config.errors import SettingError
from proconsul.config.schema import CHECK, CHECK_ALIASES, ListOf, MapOf, Spec, ValueKind
from proconsul.util.goduration import parse_duration
from proconsul.util.unsupported import asks_nothing, explain_field

type Tree = dict[str, Any]


def decode(raw: Mapping[str, Any], schema: Mapping[str, Spec], source: str) -> Tree:
    """Checks and normalises one source. Raises SettingError, which names the dotted key."""
    found = list(_unknown_keys(raw, schema, ""))
    if found:
        (path, name, section), *others = found
        raise _unknown(
            path=path,
            name=name,
            schema=section,
            source=source,
            others=[path for path, _, _ in others],
        )
    return _section(raw, schema, source, "")


def _unknown_keys(
    raw: Any, schema: Mapping[str, Any], path: str
) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Yields path, normalised name and section of each key that is not in the schema.

    All of them are reported together, so that users with a file of another version need not find them one by
    one.
    """
    if isinstance(raw, list) and len(raw) == 1:
        raw = raw[0]
    if not isinstance(raw, Mapping):
        return  # its wrong type is reported later
    for key, value in raw.items():
        name = _normalized(key, schema)
        spec = schema.get(name)
        if spec is None:
            if not asks_nothing(key, value):
                yield path + key, name, schema
        elif isinstance(spec, ListOf):
            for i, item in enumerate(value if isinstance(value, list) else [value]):
                yield from _unknown_keys(item, spec.section, f"{path}{name}[{i}].")
        elif isinstance(spec, MapOf):
            blocks = _by_label(value)
            for each, item in blocks.items() if isinstance(blocks, Mapping) else ():
                yield from _unknown_keys(item, spec.section, f"{path}{name}.{each}.")
        elif not isinstance(spec, ValueKind):
            yield from _unknown_keys(value, spec, f"{path}{name}.")


def _by_label(value: Any) -> Any:
    """Joins a list of blocks with different labels into one map. Returns other values unchanged."""
    if not isinstance(value, list) or not all(isinstance(item, Mapping) for item in value):
        return value
    joined = {label: block for item in value for label, block in item.items()}
    return joined if len(joined) == sum(map(len, value)) else value


def _normalized(key: str, schema: Mapping[str, Any]) -> str:
    name = key if key in schema else key.lower()
    return CHECK_ALIASES.get(name, name) if schema is CHECK else name


def _section(raw: Mapping[str, Any], schema: Mapping[str, Any], source: str, path: str) -> Tree:
    out: Tree = {}
    errors: list[SettingError] = []
    for key, value in raw.items():
        name = _normalized(key, schema)
        if value is None or name not in schema:
            continue
        try:
            out[name] = _value(value, schema[name], source, path + name)
        except SettingError as error:
            errors.append(error)
    if errors:
        raise errors[0].with_others(errors[1:])
    return out


def _unknown(
    path: str, name: str, schema: Mapping[str, Any], source: str, others: list[str]
) -> SettingError:
    close = difflib.get_close_matches(name, schema, n=1, cutoff=0.75)
    parent = path[: len(path) - len(path.rpartition(".")[2])]
    remedy = f"Did you mean {parent + close[0]!r}?" if close else "Remove it"
    if reason := explain_field(name):
        remedy = f"Remove it. {reason}"
    if others:
        remedy += f". Invalid too: {', '.join(others)}"
    return SettingError(f"invalid config key {path}", key=path, source=source, remedy=remedy)


def _value(value: Any, spec: Spec, source: str, path: str) -> Any:
    # As in Consul's decoder, a block in HCL may also be a list with one block
    if not isinstance(spec, ListOf) and spec not in _LISTS:
        value = value[0] if isinstance(value, list) and len(value) == 1 else value
    if isinstance(spec, ValueKind):
        return _leaf(value, spec, source, path)
    if isinstance(spec, ListOf):
        items = [value] if isinstance(value, Mapping) else value
        if not isinstance(items, list):
            raise _mismatch(path, "list of blocks", value, source)
        return [
            _block(item, spec.section, source, f"{path}[{i}].")
            for i, item in enumerate(items)
            if item is not None
        ]
    if isinstance(spec, MapOf):
        value = _by_label(value)
        if not isinstance(value, Mapping):
            raise _mismatch(path, "map", value, source)
        return {k: _block(v, spec.section, source, f"{path}.{k}.") for k, v in value.items()}
    return _block(value, spec, source, path + ".")


_LISTS = (ValueKind.STRS, ValueKind.MAPS)


def _block(value: Any, schema: Mapping[str, Any], source: str, path: str) -> Tree:
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    if not isinstance(value, Mapping):
        raise _mismatch(path.rstrip("."), "block", value, source)
    return _section(value, schema, source, path)


def _leaf(value: Any, kind: ValueKind, source: str, path: str) -> Any:
    if kind is ValueKind.ANY:
        return value
    if kind in _SCALARS:
        types = _SCALARS[kind]
        if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):
            raise _mismatch(path, kind.value, value, source)
        return _integral(value, path, source) if kind is ValueKind.INT else value
    if kind is ValueKind.DURATION:
        return _duration(value, source, path)
    if kind is ValueKind.STRS:
        if not isinstance(value, list) or not all(isinstance(v, str | None) for v in value):
            raise _mismatch(path, kind.value, value, source)
        return [v or "" for v in value]
    if kind is ValueKind.MAPS:
        items = [value] if isinstance(value, Mapping) else value
        if not isinstance(items, list) or not all(isinstance(v, Mapping) for v in items):
            raise _mismatch(path, kind.value, value, source)
        return list(items)
    if not isinstance(value, Mapping):
        raise _mismatch(path, kind.value, value, source)
    if kind is ValueKind.DURATION_MAP:
        return {k: _duration(v, source, f"{path}.{k}") for k, v in value.items()}
    if kind is ValueKind.STR_MAP:
        # Programs that write JSON leave unset values as null, which Go reads as an empty string
        return {
            k: "" if v is None else _value(v, ValueKind.STR, source, f"{path}.{k}")
            for k, v in value.items()
        }
    if kind is ValueKind.STRS_MAP:
        return {k: _leaf(v, ValueKind.STRS, source, f"{path}.{k}") for k, v in value.items()}
    return dict(value)


_SCALARS: dict[ValueKind, tuple[type, ...]] = {
    ValueKind.STR: (str,),
    ValueKind.BOOL: (bool,),
    ValueKind.INT: (int, float),
    ValueKind.FLOAT: (int, float),
}


def _integral(value: Any, path: str, source: str) -> int:
    if isinstance(value, float) and not value.is_integer():
        raise _mismatch(path, "int", value, source)
    return int(value)


def _duration(value: Any, source: str, path: str) -> float:
    if not isinstance(value, str):
        raise _mismatch(path, "duration", value, source)
    try:
        return parse_duration(value)
    except ValueError as error:
        raise SettingError(
            f'{path}: invalid duration: "{value}": {error}',
            key=path,
            source=source,
            remedy='Write it as "10s", "1m30s" or "500ms"',
        ) from None


_EXAMPLES = {
    "string": 'Write it in quotes: "..."',
    "bool": "Write true or false, without quotes",
    "int": "Write a whole number, without quotes",
    "float64": "Write a number, without quotes",
    "duration": 'Write it as "10s", "1m30s" or "500ms"',
    "list of strings": 'Write it as ["...", "..."]',
}


def _mismatch(path: str, expected: str, value: Any, source: str) -> SettingError:
    got = {
        str: "string", bool: "bool", int: "int", float: "float64", list: "list", dict: "map",
    }.get(type(value), type(value).__name__)  # fmt: skip
    remedy = _EXAMPLES.get(expected, "Write it as { ... }")
    # HCL reads a repeated block as a list.
    is_repeated = got == "list" and len(value) > 1 and all(isinstance(v, Mapping) for v in value)
    if is_repeated and expected == "block":
        remedy = f"The file has this block {len(value)} times. Merge them into one"
    return SettingError(
        f"'{path}' expected type '{expected}', got '{got}'",
        key=path,
        source=source,
        remedy=remedy,
    )
