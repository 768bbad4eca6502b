"""Figures of several programs, taken in turns, and the table that compares them."""

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(slots=True)
class Row:
    """One kind of work, with what each program achieved in each round."""

    work: str
    """What was done. It ends with the unit."""
    less_is_better: bool = False
    rounds: dict[str, list[float]] = field(default_factory=dict)
    """By the name of the program. All lists have the same length once a round is over."""

    def add(self, program: str, value: float) -> None:
        """Notes the figure of one more round."""
        self.rounds.setdefault(program, []).append(value)

    def ratio(self, other: str) -> float:
        """Returns how many times better we are than `other`, as the median over the rounds."""
        pairs = zip(self.rounds["ours"], self.rounds[other], strict=True)
        return statistics.median(b / a if self.less_is_better else a / b for a, b in pairs)

    def cells(self, program: str) -> list[str]:
        """Returns the program's median and our ratio to it, or blanks if it was not measured."""
        if program not in self.rounds:
            return ["", ""]
        return [_number(statistics.median(self.rounds[program])), _number(self.ratio(program))]


def markdown(rows: Sequence[Row], titles: Mapping[str, str]) -> str:
    """Returns a table whose columns line up in a terminal, too. `titles` is by the name of the program."""
    ours, *others = titles
    lines = [["Work", titles[ours], *(c for n in others for c in (titles[n], "Ratio"))]]
    for row in rows:
        compared = (cell for name in others for cell in row.cells(name))
        lines.append([row.work, row.cells(ours)[0], *compared])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(
        f"| {' | '.join(map(str.ljust, line, widths, strict=True))} |" for line in lines
    )


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"
