"""The result of a measurement at several sizes."""

import math
from dataclasses import dataclass

BEND_EXPONENT = 1.25
"""Growth beyond this counts as a bend. Noise and processor caches explain a little more than 1."""


@dataclass(frozen=True, slots=True)
class Series:
    """One figure at growing sizes. Lower values are better."""

    dimension: str
    """What the sizes count, such as "keys"."""
    label: str
    """The figure and its unit, such as "restart, s"."""
    sizes: tuple[int, ...]
    """At least two, ascending."""
    values: tuple[float, ...]
    """One for each size, all > 0."""

    @property
    def exponent(self) -> float:
        """The k in value ~ size^k between the two largest sizes: 0 is constant, 1 is linear."""
        return math.log(self.values[-1] / self.values[-2], self.sizes[-1] / self.sizes[-2])

    @property
    def bends(self) -> bool:
        """True if the figure grows clearly faster than the size."""
        return self.exponent > BEND_EXPONENT


def rounded(value: float) -> str:
    """Returns the value as text with at most three significant digits, or as a whole number."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
