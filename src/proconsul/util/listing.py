"""Keeps lists of names short enough to read in a terminal."""

from __future__ import annotations

from collections.abc import Sequence

NAMES_MAX = 8
TABULATED_MAX = 12
"""With more datacenters, reports count the healthy ones instead of giving each a row."""


def some_names(names: Sequence[str]) -> str:
    """Returns the first `NAMES_MAX` names with commas, and the number of the others."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
