"""Caches compiled filters. The compiler is loaded with the first expression."""

from functools import lru_cache

import msgspec

from proconsul.domain.filters.filter import EVERYTHING, Filter, FilterError
lazy from proconsul.domain.filters.compiler import build_filter

SHORT_CHARS_MAX = 512
"""An expression of this length is parsed in a few milliseconds."""


def compile_filter(expression: str, row: type[msgspec.Struct], *, lenient: bool = False) -> Filter:
    """Returns a filter for rows of this type. Raises `FilterError`. Endpoints use `load_filter` instead.

    With `lenient`, unknown selectors are reported only if there is a row, as in `/v1/agent/checks`.
    """
    if not expression:
        return EVERYTHING
    cached = _compile_short if len(expression) <= SHORT_CHARS_MAX else _compile_long
    return cached(expression, row, lenient)


def _compile(expression: str, row: type[msgspec.Struct], lenient: bool) -> Filter:
    try:
        return build_filter(expression, row, lenient)
    except FilterError as error:
        raise FilterError(f"Failed to create boolean expression evaluator: {error}") from None


_compile_short = lru_cache(128)(_compile)
_compile_long = lru_cache(8)(_compile)
