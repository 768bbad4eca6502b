"""Renders the reference of causes from their declarations."""

import re
from collections.abc import Iterator

from proconsul.domain.diagnosis.catalog import AREAS
from proconsul.domain.diagnosis.causes import peering, routes
from proconsul.domain.diagnosis.findings import Cause, declared_in, sentence
from scripts.references.markdown import code, table

_GROUPS = {"any cut route": routes.CUTS, "any outage of the stream": peering.OUTAGES}


def render() -> Iterator[str]:
    """Yields a section for each area."""
    for area in AREAS:
        title, _, introduction = (area.__doc__ or "").partition("\n")
        yield f"## {title.removesuffix('.')}"
        yield introduction.strip()
        yield table(["Cause", "Meaning", "What to do"], map(_row, declared_in(vars(area))))


def _row(cause: Cause) -> list[str]:
    name = f"**{code(cause.code)}**<br>{cause.severity} · {cause.component}"
    meaning = _markdown(cause.description) + _origins(cause)
    return [name, meaning, _markdown(sentence(cause.found().advice))]


def _origins(cause: Cause) -> str:
    remaining = list(cause.follows_from)
    names = []
    for name, group in _GROUPS.items():
        if set(group) <= set(remaining):
            names.append(name)
            remaining = [origin for origin in remaining if origin not in group]
    names += dict.fromkeys(code(origin.code) for origin in remaining)
    return f" It can follow from: {', '.join(names)}." if names else ""


def _markdown(text: str) -> str:
    """Writes placeholders in capitals, and links the paths of other pages."""
    text = re.sub(
        r"'(\S*<[\w ]+>\S*?)'", r"\1", text
    )  # Only the brackets needed the shell's quotes.
    text = re.sub(r"<([\w ]+)>", lambda match: match[1].upper().replace(" ", "_"), text)
    return re.sub(r"docs/([\w/-]+/([\w-]+\.md))", r"[\2](../\1)", text)
