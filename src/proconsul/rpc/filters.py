"""Compiles the filter expressions of requests, for RPC and HTTP. `domain.filters` has the language."""

from __future__ import annotations

from functools import partial

from msgspec import Struct

from proconsul.domain.filters.cache import SHORT_CHARS_MAX, compile_filter
from proconsul.domain.filters.filter import EVERYTHING, Filter
from proconsul.runtime.budget import charge
from proconsul.runtime.workers import compute

_BYTES_PER_CHAR = 100
"""The memory of a compiled filter, which a blocking query keeps while it waits."""


async def load_filter(expression: str, row: type[Struct], *, lenient: bool = False) -> Filter:
    """Returns the result of `compile_filter`, from a thread if that is slow. Raises `BusyError`, too."""
    if not expression:
        return EVERYTHING
    build = partial(compile_filter, expression, row, lenient=lenient)
    found = build() if len(expression) <= SHORT_CHARS_MAX else await compute(build)
    charge(_BYTES_PER_CHAR * len(expression))
    return found
