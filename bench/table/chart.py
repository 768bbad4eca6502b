"""Draws the ratios to each Consul as bars on a logarithmic axis: wins to the right, losses to the left."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from bench.scale.plot import BLUE, GREY, INK, RED, svg_document, svg_line, svg_text
from bench.table.figures import Row

_LABELS = 350
_COLUMN = 300
_HEADER = 92
_ROW = 24
_DOUBLING = 34
"""Pixels for a factor of two."""
_LEGEND = (
    "Random reads with unique tracing headers, 50 changes a second, full caches, TLS, ACLs, two cores. "
    "Blue: proconsul wins. Red: Consul wins."
)


def svg(rows: Sequence[Row], titles: Mapping[str, str]) -> str:
    """Returns an SVG document with a column for each program in `titles` but the first."""
    _, *others = titles
    bottom = _HEADER + len(rows) * _ROW
    lines = list(zip(rows, range(_HEADER, bottom, _ROW), strict=True))
    parts = [
        svg_text(16, 30, "How many times better than Consul, through a client agent", 18, INK),
        svg_text(16, 52, _LEGEND, 12, GREY),
    ]
    for row, y in lines:
        label = row.work.rpartition(",")[0].replace("`", "")
        parts.append(svg_text(_LABELS, y + 16, label, 12, INK, "end"))
    for column, name in enumerate(others):
        axis = _LABELS + column * _COLUMN + 2.5 * _DOUBLING
        parts.append(svg_text(axis, _HEADER - 8, titles[name], 14, INK, "middle"))
        for row, y in lines:
            ratio = row.ratio(name)
            end = round(axis + _DOUBLING * math.log2(ratio), 1)
            colour = RED if ratio < 1 else BLUE
            parts.append(svg_line([(axis, y + 12), (end, y + 12)], colour, 'stroke-width="15"'))
            parts.append(svg_text(max(axis, end) + 6, y + 16, row.cells(name)[1], 12, colour))
        parts.append(svg_line([(axis, _HEADER), (axis, bottom)], GREY, ""))
    return svg_document(_LABELS + len(others) * _COLUMN, bottom + 16, parts)
