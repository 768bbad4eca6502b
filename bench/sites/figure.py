"""One row of the table that `bench.sites` prints."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Figure:
    """A measurement and its goal, both as text with units."""

    work: str
    measured: str
    goal: str = ""
    met: bool | None = None
    """None if there is no goal, or if this run could not evaluate it."""
