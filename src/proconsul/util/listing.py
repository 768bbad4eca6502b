"""Keeps lists of names short enough to read in a terminal."""

from collections.abc import Sequence

NAMES_MAX = 8
TABULATED_MAX = 12
"""With more datacenters, reports count the healthy ones instead of giving each a row."""


def some_names(names: Sequence[str], shown_max: int = NAMES_MAX) -> str:
    """Returns the first `shown_max` names with commas, and the number of the others."""
    more = f" and {len(names) - shown_max} more" if len(names) > shown_max else ""
    return ", ".join(names[:shown_max]) + more
