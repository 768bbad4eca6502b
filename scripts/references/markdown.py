"""Reads descriptions, and writes the Markdown that both GitHub and MkDocs understand."""

import json
import re
import tomllib
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "src/proconsul"


class DescriptionError(Exception):
    """The descriptions do not match the code."""


@cache
def read(name: str) -> dict[str, Any]:
    """Returns a TOML file, by its path within the package."""
    return tomllib.loads((SOURCE / name).read_text(encoding="utf-8"))


def require_described(existing: Iterable[str], described: Iterable[str], where: str) -> None:
    """Raises `DescriptionError` unless both have the same names."""
    existing = set(existing)
    described = set(described)
    problems = [f"describe {name}" for name in sorted(existing - described)]
    problems += [f"remove {name}, which does not exist" for name in sorted(described - existing)]
    if problems:
        raise DescriptionError(f"In src/proconsul/{where}: {'; '.join(problems)}")


def meaning_and_default(description: str | list[str], default: str) -> tuple[str, str]:
    """Splits a description, which may replace the default that the code shows."""
    if isinstance(description, str):
        return description, default
    return description[0], description[1]


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a table without its empty columns, or "" if there are no rows."""
    rows = list(rows)
    used = [column for column in range(len(head)) if any(row[column] for row in rows)]
    lines = (
        "| " + " | ".join(row[column].replace("|", "\\|") for column in used) + " |"
        for row in (head, ["---"] * len(head), *rows)
    )
    return "\n".join(lines) if rows else ""


def name_cell(names: Sequence[str], type_name: str, default: str, *more: str) -> str:
    """Returns names with their facts below them. Further columns would leave no room for the meaning."""
    facts = (type_name, default if default in ("", "required") else f"default: {default}", *more)
    return f"**{code(*names, separator='<br>')}**<br>{' · '.join(filter(None, facts))}"


def code(*names: str, separator: str = ", ") -> str:
    return separator.join(f"`{name}`" for name in names)


def literal(value: object) -> str:
    """Returns a value as users write it, or "" for an empty string and for what is not a scalar."""
    return code(json.dumps(value)) if isinstance(value, str | int | float) and value != "" else ""


def fenced(language: str, content: str) -> str:
    return f"```{language}\n{content.strip()}\n```"


def anchor(title: str) -> str:
    """Returns GitHub's anchor for a heading."""
    return "#" + re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")


def permissions(needed: Sequence[str]) -> str:
    """Formats permissions of the form `service:read on the gateway`."""
    return " and ".join(re.sub(r"^\S+", r"`\g<0>`", permission) for permission in needed) or "none"
