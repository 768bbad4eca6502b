"""The figures of all operations, and their summary by family."""

import csv
import statistics
from collections.abc import Iterable, Sequence
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

RATIO_MAX = 2.0
NEGLIGIBLE_MS = 2.0
"""An operation may cost at most RATIO_MAX times as much as in Consul, unless it takes less than this."""


class Figure(NamedTuple):
    family: str
    operation: str
    size: int
    ours_ms: float
    consul_ms: float | None
    """None if Consul lacks the operation, or was left out."""

    @property
    def ratio(self) -> float | None:
        return self.ours_ms / self.consul_ms if self.consul_ms else None

    @property
    def is_miss(self) -> bool:
        return self.ours_ms >= NEGLIGIBLE_MS and (self.ratio or 0) > RATIO_MAX

    def __str__(self) -> str:
        compared = f"{self.consul_ms:9.2f} {self.ratio:6.2f}" if self.ratio else ""
        line = f"{self.family:11}{self.operation:54}x{self.size:<3}{self.ours_ms:9.2f}{compared}"
        return f"{line}  above {RATIO_MAX:g}" if self.is_miss else line


def save(figures: Iterable[Figure], path: Path) -> None:
    with path.open("w", newline="") as file:
        writer = csv.writer(file, delimiter="\t", lineterminator="\n")
        writer.writerow([*Figure._fields, "ratio"])
        for figure in figures:
            numbers = (figure.ours_ms, figure.consul_ms, figure.ratio)
            writer.writerow([*figure[:3], *(f"{n:.2f}" if n else "" for n in numbers)])


def summary(figures: Iterable[Figure]) -> str:
    """Returns a table in Markdown, with the geometric means of the operations that Consul has too."""
    compared = sorted((figure for figure in figures if figure.ratio), key=lambda f: f.family)
    families = [(name, [*rows]) for name, rows in groupby(compared, lambda f: f.family)]
    header = (
        "| Family | Operations | Usual size | Ten times that | Both | Worst ratio from 2 ms on |"
    )
    rows = (_row(name, rows) for name, rows in [*families, ("**All**", compared)])
    return "\n".join([header, "|---|---:|---:|---:|---:|---|", *rows])


def _row(name: str, figures: Sequence[Figure]) -> str:
    by_size = (_mean([figure for figure in figures if figure.size == size]) for size in (1, 10))
    noticeable = (figure for figure in figures if figure.ours_ms >= NEGLIGIBLE_MS)
    worst = max(noticeable, key=lambda figure: figure.ratio, default=None)
    cells = (
        name,
        str(len({(figure.family, figure.operation) for figure in figures})),
        *by_size,
        _mean(figures),
        f"{worst.ratio:.1f}: {worst.operation}" if worst else "",
    )
    return f"| {' | '.join(cells)} |"


def _mean(figures: Sequence[Figure]) -> str:
    return f"{statistics.geometric_mean(f.ratio for f in figures):.2f}" if figures else ""
