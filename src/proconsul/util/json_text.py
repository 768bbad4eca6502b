"""Parses JSON that a person has written, with errors that name the cause. HTTP bodies follow Go instead."""

import json
from collections import Counter
from collections.abc import Callable
from typing import Any, NoReturn

from proconsul.util import typography
from proconsul.util.goquote import go_quote


def _refuse_repeated(key: str) -> NoReturn:
    raise ValueError(f"the key {go_quote(key)} occurs twice in one object: remove one")


def parse(text: str, on_repeated: Callable[[str], None] = _refuse_repeated) -> Any:
    """Returns the one value in `text`. Raises `ValueError`.

    `on_repeated` gets each key that an object has twice. If it returns, the last value counts.
    """

    def to_object(members: list[tuple[str, Any]]) -> dict[str, Any]:
        if len(found := dict(members)) < len(members):
            for key, count in Counter(key for key, _ in members).items():
                if count > 1:
                    on_repeated(key)
        return found

    if not text.strip():
        raise ValueError("it is empty")
    try:
        return json.loads(text, object_pairs_hook=to_object)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except json.JSONDecodeError as error:
        if error.msg == "Extra data" and text[error.pos] in "{[":
            raise ValueError(
                f"a second document begins in line {error.lineno}: give each its own file"
            ) from None
        raise ValueError(f"{error}{_hint(text[: error.pos], text[error.pos :])}") from None


def _hint(before: str, rest: str) -> str:
    """Returns the likely cause of an error between these two parts of a text, or ""."""
    if rest.startswith(("//", "/*", "#")):
        return ": JSON has no comments"
    if rest.startswith("```"):
        return ": remove the lines with ```"
    if rest.startswith(("}", "]")) and before.rstrip().endswith(","):
        return ": remove the comma before it"
    # A closing quotation mark that is typographic causes an error only further on.
    return typography.hint(rest[:1]) or typography.hint(before.rpartition("\n")[2])
