"""Changes an ACL object or an intention without undoing a concurrent write."""

from collections.abc import Callable
from contextlib import suppress

from proconsul.client import ApiCall, Client
from proconsul.domain.errors import RowChangedError
from proconsul.util.command_errors import error_prefix

ATTEMPTS = 20
"""One writer succeeds in each round, so this many commands can change one object concurrently."""


def check_and_set[T](client: Client, prepare: Callable[[], ApiCall[T]], failure: str) -> T:
    """Executes the write that `prepare` returns, and starts again if the object has changed meanwhile.

    `prepare` must read a replicated object in the primary, and pass its index as `cas`. An error of the
    write becomes a `CommandError` that begins with `failure`.
    """
    for _ in range(ATTEMPTS - 1):
        call = prepare()
        with error_prefix(failure), suppress(RowChangedError):
            return client.execute(call)
    call = prepare()
    with error_prefix(failure):
        return client.execute(call)
