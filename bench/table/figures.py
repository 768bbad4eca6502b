"""Figures of several programs, taken in turns, and the table that compares them."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(slots=True)
class Row:
    """One kind of work, with what each program achieved in each round."""

    work: str
    """What was done. It ends with the unit."""
    goal: float | None = None
    """The ratio to Consul that we aim for."""
    less_is_better: bool = False
    rounds: dict[str, list[float]] = field(default_factory=dict)
    """By the name of the program. All lists have the same length once a round is over."""

    def add(self, program: str, value: float) -> None:
        """Notes the figure of one more round."""
        self.rounds.setdefault(program, []).append(value)

    def ratio(self, other: str) -> float:
        """Returns the median over the rounds of our figure divided by that of `other`."""
        pairs = zip(self.rounds["ours"], self.rounds[other], strict=True)
        return statistics.median(ours / theirs for ours, theirs in pairs)

    def verdict(self) -> str:
        """Says which direction is better, and whether the goal is reached."""
        if self.goal is None:
            return "less is better" if self.less_is_better else "more is better"
        ratio = self.ratio("consul")
        is_met = ratio <= self.goal if self.less_is_better else ratio >= self.goal
        bound = "at most" if self.less_is_better else "at least"
        return f"{bound} {self.goal:g}: {'met' if is_met else '**missed**'}"


def markdown(rows: Sequence[Row]) -> str:
    """Returns the rows as a table whose columns line up in a terminal, too."""
    has_base = any("base" in row.rounds for row in rows)
    lines = [["Work", "proconsul", "Consul", "Ratio", "Goal", *["Ratio to base"] * has_base]]
    for row in rows:
        medians = (_number(statistics.median(row.rounds[name])) for name in ("ours", "consul"))
        to_base = _number(row.ratio("base")) if "base" in row.rounds else ""
        ratio = _number(row.ratio("consul"))
        lines.append([row.work, *medians, ratio, row.verdict(), *[to_base] * has_base])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"
