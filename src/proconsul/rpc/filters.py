"""Compiles the filter expressions of requests, for RPC and HTTP. `domain.filters` has the language."""

from functools import partial

from msgspec import Struct

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.filters.cache import SHORT_CHARS_MAX, compile_filter
from proconsul.domain.filters.filter import EVERYTHING, Filter
from proconsul.runtime.budget import charge
from proconsul.runtime.workers import compute

_BYTES_PER_CHAR = 100
"""The memory of a compiled filter, which a blocking query keeps while it waits."""
UNPRIVILEGED_FILTER_CHARS_MAX = 1024
"""A longer filter needs permissions, because of that memory."""


def require_for_long_filter(authorizer: Authorizer) -> None:
    """Raises `PermissionDeniedError` for a caller that may see nothing worth filtering."""
    reads_catalog = authorizer.service_read_any() or authorizer.node_read_any()
    if not (reads_catalog or authorizer.mesh_read() or authorizer.writes_anything()):
        raise PermissionDeniedError(
            f"a filter of more than {UNPRIVILEGED_FILTER_CHARS_MAX} characters needs a token that may "
            "read a node or a service"
        )


async def load_filter(expression: str, row: type[Struct], *, lenient: bool = False) -> Filter:
    """Returns the result of `compile_filter`, from a thread if that is slow. Raises `BusyError`, too."""
    if not expression:
        return EVERYTHING
    build = partial(compile_filter, expression, row, lenient=lenient)
    found = build() if len(expression) <= SHORT_CHARS_MAX else await compute(build)
    charge(_BYTES_PER_CHAR * len(expression))
    return found
