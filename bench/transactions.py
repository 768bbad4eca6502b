"""Divides the writes that fill a server into transactions that every Consul accepts."""

from collections.abc import Iterable, Iterator
from itertools import batched

OPERATIONS_MAX = 64
"""Consul 1.8's limit for one transaction."""

type TxnOperation = dict[str, object]


def transactions(operations: Iterable[TxnOperation]) -> Iterator[tuple[TxnOperation, ...]]:
    """Yields the bodies for `PUT /v1/txn`. Send them one after the other.

    The checks come last, because Consul 2.0.4 refuses a check in the transaction that adds its instance.
    """
    checks = []

    def others() -> Iterator[TxnOperation]:
        for operation in operations:
            if "Check" in operation:
                checks.append(operation)
            else:
                yield operation

    yield from batched(others(), OPERATIONS_MAX, strict=False)
    yield from batched(checks, OPERATIONS_MAX, strict=False)
