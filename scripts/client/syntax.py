"""Python's spelling of the names, types and descriptions of the API."""

import keyword
import textwrap
from typing import Any

type Json = dict[str, Any]

_SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}
_LINE_CHARS = 100


def identifier(name: str) -> str:
    """Returns a name that Python accepts, and that hides nothing that the generated code needs."""
    name = name.replace("-", "_").lower()
    return f"{name}_" if keyword.iskeyword(name) or name in {"self", "raw", "body"} else name


def annotation(schema: Json, *, is_argument: bool = False) -> str:
    """Returns the type of a schema, in the syntax that `proconsul.client.model.from_json` reads.

    As in Go, only structs and scalars that are pointers can be None. Other unions of results are `Any`.
    """
    if "$ref" in schema:
        return f"models.{referenced_name(schema)}"
    kind = schema.get("type")
    if isinstance(kind, list):
        return _union([schema | {"type": member} for member in kind], is_argument)
    if kind == "array":
        item = annotation(schema["items"], is_argument=is_argument)
        if item.startswith("models."):  # Go's lists of pointers contain no nil in practice
            item = item.removesuffix(" | None")
        return f"{'Sequence' if is_argument else 'list'}[{item}]"
    if kind == "object":
        value = annotation(schema.get("additionalProperties") or {}, is_argument=is_argument)
        return f"{'Mapping' if is_argument else 'dict'}[str, {value}]"
    if kind is None:
        return _union(schema["anyOf"], is_argument) if "anyOf" in schema else "Any"
    return "bytes" if kind == "string" and "contentEncoding" in schema else _SCALARS[kind]


def _union(schemas: list[Json], is_argument: bool) -> str:
    members = dict.fromkeys(annotation(schema, is_argument=is_argument) for schema in schemas)
    types = [member for member in members if member != "None"]
    if is_argument:
        return " | ".join(types)
    if len(types) != 1:
        return "Any"
    has_empty_value = types[0].startswith(("list[", "dict[", "bytes", "Any"))
    return types[0] if has_empty_value or "None" not in members else f"{types[0]} | None"


def referenced_name(schema: Json) -> str:
    """Returns the name of the component to which a `$ref` refers."""
    return str(schema["$ref"]).rpartition("/")[2]


def docstring(paragraphs: list[str], depth: int, arguments: dict[str, str] | None = None) -> str:
    """Returns a docstring that is indented by `depth` levels."""
    width = _LINE_CHARS - 4 * depth
    blocks = [textwrap.fill(text, width, break_on_hyphens=False) for text in paragraphs if text]
    if arguments:
        wrapper = textwrap.TextWrapper(width, initial_indent=" " * 4, subsequent_indent=" " * 8)
        lines = [wrapper.fill(f"{name}: {text}") for name, text in arguments.items()]
        blocks.append("\n".join(["Args:", *lines]))
    text = "\n\n".join(blocks).replace("\\", "\\\\")
    end = "\n" if "\n" in text or text.endswith('"') else ""
    return textwrap.indent(f'"""{text}{end}"""\n', "    " * depth)
