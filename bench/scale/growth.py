"""Measures how our costs grow with size. It does not compare with Consul.

Members of a pool and datacenters are simulated (`gossip.py`). In the pool, one real member holds the
whole table and stand-ins answer for the others. In the WAN, every server runs the real gossip code.
Keys and instances are written to a real, durable server (`state.py`).
"""

from collections.abc import Sequence

from bench.scale import gossip, state
from bench.scale.series import Series, rounded


def measure(small: bool = False) -> list[Series]:
    """Returns every figure at three sizes. `small` takes sizes that only try the benchmark out."""
    dimensions = (
        ("members", gossip.pools, (10, 30, 100) if small else (100, 1_000, 10_000)),
        ("datacenters", gossip.wans, (2, 4, 8) if small else (2, 10, 50)),
        ("keys", state.keys, (100, 1_000, 10_000) if small else (10_000, 100_000, 1_000_000)),
        ("instances", state.instances, (100, 300, 1_000) if small else (1_000, 10_000, 100_000)),
    )
    series: list[Series] = []
    for dimension, figures_at, sizes in dimensions:
        results = figures_at(sizes)
        series += [
            Series(dimension, label, sizes, tuple(figures[label] for figures in results))
            for label in results[0]
        ]
    return series


def markdown(series: Sequence[Series]) -> str:
    """Returns a table with a row for each figure, and a sentence that explains its last column."""
    rows = [["Figure", "Small", "Medium", "Large", "Growth"], ["---", *["---:"] * 4]]
    dimension = ""
    for figure in series:
        if figure.dimension != dimension:
            dimension = figure.dimension
            rows.append(
                [f"**{dimension.capitalize()}**", *(f"**{n:,}**" for n in figure.sizes), ""]
            )
        growth = f"{figure.exponent:z.2f}" + (" (bend)" if figure.bends else "")
        rows.append([figure.label, *map(rounded, figure.values), growth])
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    return f"{table}\nGrowth is the exponent from medium to large: 0 is constant, 1 is linear.\n"
