"""The table that `bench.sites` and `bench.fleet` print."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TextIO

_VERDICTS = {True: "yes", False: "**no**", None: ""}


@dataclass(frozen=True, slots=True)
class Figure:
    """A measurement and its goal, both as text with units."""

    work: str
    measured: str
    goal: str = ""
    met: bool | None = None
    """None if there is no goal, or if this run could not evaluate it."""


def print_table(figures: Iterable[Figure], output: TextIO) -> int:
    """Prints each figure as it arrives. Returns the exit code, which is 1 if a goal is missed."""
    output.write("| Work | Measured | Goal | Met |\n| --- | --- | --- | --- |\n")
    output.flush()
    missed = False
    for row in figures:
        output.write(f"| {row.work} | {row.measured} | {row.goal} | {_VERDICTS[row.met]} |\n")
        output.flush()
        missed |= row.met is False
    return int(missed)
