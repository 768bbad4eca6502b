"""Draws series as small log-log panels in plain SVG, with a column for each dimension.

Each panel has its own vertical scale, and a guide for linear growth that starts at its first point.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from html import escape

from bench.scale.series import Series, rounded

_MARGIN = 16
_HEADER = 96
_WIDTH = 228
_HEIGHT = 160
_GAP = 10
"""Of one panel, in pixels."""
_LEFT = 32
_RIGHT = 192
_TOP = 40
_BOTTOM = 116
"""The area of the points within a panel."""
INK = "#1f2328"
GREY = "#6e7781"
BLUE = "#0969da"
RED = "#cf222e"
_LEGEND = (
    "Both axes are logarithmic, and lower is better. The dashed line shows linear growth. "
    "A figure that ends clearly steeper is red."
)


def svg(series: Sequence[Series]) -> str:
    """Returns an SVG document with one panel for each series."""
    columns: dict[str, list[Series]] = {}
    for figure in series:
        columns.setdefault(figure.dimension, []).append(figure)
    width = 2 * _MARGIN + len(columns) * (_WIDTH + _GAP) - _GAP
    height = _HEADER + max(map(len, columns.values())) * (_HEIGHT + _GAP) - _GAP + _MARGIN
    parts = [
        svg_text(_MARGIN, 30, "How costs grow with size", 20, INK),
        svg_text(_MARGIN, 52, _LEGEND, 13, GREY),
    ]
    for column, (dimension, figures) in enumerate(columns.items()):
        x = _MARGIN + column * (_WIDTH + _GAP)
        parts.append(svg_text(x, _HEADER - 10, dimension.capitalize(), 16, INK))
        for row, figure in enumerate(figures):
            y = _HEADER + row * (_HEIGHT + _GAP)
            parts += [f'<g transform="translate({x},{y})">', *_panel(figure), "</g>"]
    return svg_document(width, height, parts)


def svg_document(width: int, height: int, parts: Sequence[str]) -> str:
    """Returns the elements on a white page of that size in pixels."""
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" font-family="sans-serif">'
    )
    page = f'<rect width="{width}" height="{height}" fill="white"/>'
    return "\n".join([opening, page, *parts, "</svg>\n"])


def _panel(figure: Series) -> Iterator[str]:
    sizes = figure.sizes
    values = figure.values
    linear_end = values[0] * sizes[-1] / sizes[0]
    low = min(values)
    high = max(*values, linear_end)

    def place(size: int, value: float) -> tuple[float, float]:
        x = _LEFT + (_RIGHT - _LEFT) * math.log(size / sizes[0], sizes[-1] / sizes[0])
        y = _BOTTOM - (_BOTTOM - _TOP) * math.log(value / low, high / low)
        return round(x, 1), round(y, 1)

    points = list(map(place, sizes, values))
    colour = RED if figure.bends else BLUE
    yield f'<rect width="{_WIDTH}" height="{_HEIGHT}" rx="4" fill="#f6f8fa"/>'
    yield svg_text(10, 20, figure.label, 13, INK)
    yield svg_line([points[0], place(sizes[-1], linear_end)], GREY, 'stroke-dasharray="3 4"')
    yield svg_line(points, colour, 'stroke-width="2"')
    for (x, y), size, value in zip(points, sizes, values, strict=True):
        yield f'<circle cx="{x}" cy="{y}" r="3" fill="{colour}"/>'
        yield svg_text(x + 4, y + 17, rounded(value), 12, colour, "middle")
        yield svg_text(x, _HEIGHT - 10, f"{size:,}", 11, GREY, "middle")


def svg_line(points: Sequence[tuple[float, float]], colour: str, attributes: str) -> str:
    path = " ".join(f"{x},{y}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{colour}" {attributes}/>'


def svg_text(x: float, y: float, text: str, size: int, colour: str, anchor: str = "start") -> str:
    style = f'font-size="{size}" fill="{colour}" text-anchor="{anchor}"'
    return f'<text x="{x:g}" y="{y:g}" {style}>{escape(text)}</text>'
