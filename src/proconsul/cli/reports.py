"""Formats the parts that reports about the mesh and the federation have in common."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Mapping

from proconsul.cli.command import columnize

LINE_CHARS = 100


def printable(text: str) -> str:
    """Replaces control characters. Names come from others, and must not control the terminal."""
    return "".join(char if char.isprintable() else "?" for char in text)


def table(head: list[str], rows: Iterable[list[str]]) -> Iterator[str]:
    """Yields the table, or nothing if it has no rows."""
    if cells := [[printable(cell) or "-" for cell in row] for row in rows]:
        yield columnize([head, *cells])


def findings(rows: Iterable[Mapping[str, str]]) -> Iterator[str]:
    """Yields a paragraph for each reason and remedy, with all datacenters that it concerns."""
    datacenters: dict[tuple[str, str], list[str]] = {}
    for row in rows:
        datacenters.setdefault((row["Reason"], row["Remedy"]), []).append(row["Datacenter"])
    for (reason, remedy), names in datacenters.items():
        lines = f"{', '.join(names)}: {reason}", f"  what to do: {remedy}"
        yield "\n".join(
            textwrap.fill(printable(line), LINE_CHARS, subsequent_indent="  ") for line in lines
        )
