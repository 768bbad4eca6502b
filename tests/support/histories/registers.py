"""What the clients of one datacenter have seen of a few keys, for the linearizability checker.

Values are unique and name their key, as in "<x:17>". A lock is a key whose value names the holder, so
acquiring and releasing it are compare-and-set operations. A restore is a write to every key.
"""

import gzip
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from copy import replace
from pathlib import Path

from tests.support.linearizability import HistoryOutcome, Operation, OperationKind, check
from tests.support.simulation.safety import require

LOCK = "lock"
KEYS = ("x", "y", LOCK)


def values_in(snapshot: Path) -> dict[str, str]:
    """Returns the values in a snapshot by key, without the help of the product's decoder."""
    content = gzip.decompress(snapshot.read_bytes()).decode("latin-1")
    return {found[1]: found[0] for found in re.finditer(rf"<({'|'.join(KEYS)}):\d+>", content)}


class Registers:
    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.operations: list[Operation] = []
        self._values: set[str | None] = {None}
        self._rewound_at: dict[str, float] = {}
        """The keys whose next read may find any earlier value."""

    def new_value(self, key: str) -> str:
        value = f"<{key}:{len(self._values)}>"
        self._values.add(value)
        return value

    def begin(self, client: str, key: str, kind: OperationKind, argument: object = None) -> int:
        """Returns the number of a new operation. Its outcome is unknown until `complete`."""
        self.operations.append(Operation(client, key, kind, argument, None, self._clock(), None))
        return len(self.operations) - 1

    def complete(self, number: int, result: object = None) -> None:
        now = self._clock()
        operation = replace(self.operations[number], result=result, returned=now)
        self.operations[number] = operation
        key = operation.key
        if operation.kind is OperationKind.READ and key in self._rewound_at:
            since = self._rewound_at.pop(key)
            if result in self._values:
                loss = Operation("excused loss", key, OperationKind.WRITE, result, None, since, now)
                self.operations.append(loss)

    @contextmanager
    def restoring(self, values: Mapping[str, str]) -> Iterator[None]:
        """Surrounds a restore. After an exception, it may take effect at any time, or never."""
        numbers = [self.begin("restore", key, OperationKind.WRITE, values.get(key)) for key in KEYS]
        yield
        for number in numbers:
            self.complete(number)

    def clear(self) -> None:
        """Notes that the datacenter starts empty."""
        for key in KEYS:
            self.complete(self.begin("empty start", key, OperationKind.DELETE))

    def allow_loss(self) -> None:
        """Lets each key return to an earlier value, once."""
        self._rewound_at = dict.fromkeys(KEYS, self._clock()) | self._rewound_at

    def verify(self, datacenter: str) -> None:
        """Raises `SafetyViolation` unless the operations are proven to be linearizable."""
        verdict = check(row for row in self.operations if row.key not in self._rewound_at)
        require(verdict.outcome is HistoryOutcome.LINEARIZABLE, f"in {datacenter}, {verdict}")
