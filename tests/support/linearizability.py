"""Checks whether a history of reads, writes, CAS and deletes is linearizable, for per-key registers.

The search is Wing and Gong's with Lowe's memoisation, key by key (linearizability is compositional, Herlihy
and Wing), in the form of anishathalye/porcupine: place any operation that no unplaced one precedes, continue
while the register explains every result, and never repeat a combination of placed operations and value.

    history = [Operation("c1", "k", Kind.WRITE, b"1", None, 0.0, 0.1), ...]
    assert_linearizable(history)

The recorder must distinguish three outcomes:

- The operation happened: `returned` is the time of the response.
- The outcome is unknown (timeout, lost connection, "leadership lost"): `returned=None`. It may have happened
  at any time after `called`, or never. Each of these slows down the search, so leave out unknown reads.
- The operation certainly did not happen (it was refused before it was proposed): leave it out.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from copy import replace
from dataclasses import dataclass
from enum import Enum
from typing import override

STEPS_MAX = 5_000_000
"""The checker gives up after this number of placements, which takes about ten seconds."""

_SHRINK_STEPS_MAX = 500_000
_SHRINK_MAX = 400
"""If a failed history has at most this many operations, they are removed one at a time."""


class OperationKind(Enum):
    """The types of operations on a key."""

    WRITE = "write"
    READ = "read"
    CAS = "cas"
    DELETE = "delete"


@dataclass(frozen=True, slots=True)
class Operation:
    """One call of one client. Times are in seconds of one clock that all clients share.

    The types of `argument` and `result` depend on the kind. The value None means that the key is absent:

    - WRITE: the value, and no result.
    - READ: no argument, and the value.
    - CAS: (expected value, new value), and whether it succeeded. A CAS by index is recorded with the value
      that was read together with that index, 0 as None. The values of a key must then be unique.
    - DELETE: neither.
    """

    client: str
    key: str
    kind: OperationKind
    argument: Hashable
    result: Hashable
    called: float
    returned: float | None
    """None if the outcome is unknown."""

    @override
    def __str__(self) -> str:
        end = "?" if self.returned is None else f"{self.returned:.6f}"
        what = {
            OperationKind.WRITE: f"write({self.argument!r})",
            OperationKind.READ: f"read() -> {self.result!r}",
            OperationKind.CAS: f"cas{self.argument!r} -> {self.result!r}",
            OperationKind.DELETE: "delete()",
        }[self.kind]
        return f"[{self.called:.6f} .. {end}] {self.client}: {what}"


class HistoryOutcome(Enum):
    """The results of the checker."""

    LINEARIZABLE = "linearizable"
    VIOLATED = "not linearizable"
    UNDECIDED = "undecided"
    """The search ended after `steps_max` placements."""


@dataclass(frozen=True, slots=True)
class HistoryVerdict:
    """The result for a whole history. `key` and `window` describe the first key that is not correct."""

    outcome: HistoryOutcome
    key: str = ""
    window: tuple[Operation, ...] = ()
    """A few operations that contradict each other."""
    steps: int = 0

    @override
    def __str__(self) -> str:
        if self.outcome is HistoryOutcome.LINEARIZABLE:
            return f"linearizable ({self.steps} steps)"
        if self.outcome is HistoryOutcome.UNDECIDED:
            return f"key {self.key!r}: undecided after {self.steps} steps"
        lines = [f"key {self.key!r} is not linearizable; these operations exclude each other:"]
        return "\n  ".join([*lines, *map(str, self.window)])


def check(history: Iterable[Operation], steps_max: int = STEPS_MAX) -> HistoryVerdict:
    """Checks every key of a history that began without any keys."""
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    spent = 0
    undecided = ""
    for key, operations in by_key.items():
        ok, steps = _search(operations, steps_max)
        spent += steps
        if ok is False:
            return HistoryVerdict(
                HistoryOutcome.VIOLATED, key, _window(operations, steps_max), spent
            )
        if ok is None:
            undecided = undecided or key
    if undecided:
        return HistoryVerdict(HistoryOutcome.UNDECIDED, undecided, steps=spent)
    return HistoryVerdict(HistoryOutcome.LINEARIZABLE, steps=spent)


def assert_linearizable(history: Iterable[Operation], steps_max: int = STEPS_MAX) -> None:
    """Raises `AssertionError` with an explanation unless the history is linearizable."""
    verdict = check(history, steps_max)
    assert verdict.outcome is HistoryOutcome.LINEARIZABLE, str(verdict)


def _relevant(operations: Sequence[Operation]) -> list[Operation]:
    """Removes unknown operations that cannot explain anything.

    An unknown write whose value was never read can only explain why a CAS failed.
    """
    seen: set[Hashable] = set()
    for op in operations:
        if op.kind is OperationKind.CAS:
            if op.returned is not None and op.result is False:
                return [
                    o
                    for o in operations
                    if o.returned is not None or o.kind is not OperationKind.READ
                ]
            seen.add(_pair(op)[0])
        elif op.kind is OperationKind.READ and op.returned is not None:
            seen.add(op.result)
    return [op for op in operations if op.returned is not None or _written(op) in seen]


def _interesting(operations: Sequence[Operation]) -> set[Hashable]:
    """Returns the values that occur in a result or a condition. All others are equivalent."""
    reads = {op.result for op in operations if op.kind is OperationKind.READ}
    return reads | {_pair(op)[0] for op in operations if op.kind is OperationKind.CAS} | {None}


def _unify(op: Operation, interesting: set[Hashable]) -> Operation:
    """Replaces a value that no other operation refers to by `_ANY`."""
    if op.kind is OperationKind.WRITE and op.argument not in interesting:
        return replace(op, argument=_ANY)
    if op.kind is OperationKind.CAS and _pair(op)[1] not in interesting:
        return replace(op, argument=(_pair(op)[0], _ANY))
    return op


def _predecessors(ops: Sequence[Operation], known: int) -> list[int]:
    """Returns, for each unknown operation, the number of an equal earlier one, or -1.

    The earlier one has all effects that the later one could have, so it is always tried first.
    """
    latest: dict[Hashable, int] = {}
    result = []
    for i, op in enumerate(ops[known:]):
        result.append(latest.get((op.kind, op.argument), -1))
        latest[op.kind, op.argument] = i
    return result


_ANY = object()
_NOTHING = object()


def _written(op: Operation) -> Hashable:
    """Returns the value after a successful operation."""
    match op.kind:
        case OperationKind.WRITE:
            return op.argument
        case OperationKind.CAS:
            return _pair(op)[1]
        case OperationKind.DELETE:
            return None
        case OperationKind.READ:
            return _NOTHING


def _pair(op: Operation) -> tuple[Hashable, Hashable]:
    """Returns the expected and the new value of a CAS."""
    assert isinstance(op.argument, tuple), f"a CAS needs (expected, new): {op}"
    expected, new = op.argument
    return expected, new


def _step(op: Operation, value: Hashable) -> Hashable:
    """Returns the value after `op`, or `_NOTHING` if its result is impossible here."""
    match op.kind:
        case OperationKind.READ:
            return value if op.result == value else _NOTHING
        case OperationKind.CAS:
            expected, new = _pair(op)
            succeeds = expected == value
            if op.returned is not None and op.result is not succeeds:
                return _NOTHING
            if not succeeds:
                return _NOTHING if op.returned is None else value
            return new
        case _:
            return _written(op)


class _Events:
    """Calls and returns in their order, as a doubly linked list from which operations can be removed."""

    def __init__(self, ops: Sequence[Operation]) -> None:
        # At equal times calls come first, so that such operations count as concurrent
        events = [(op.called, 0, i) for i, op in enumerate(ops)]
        events += [(op.returned, 1, i) for i, op in enumerate(ops) if op.returned is not None]
        events.sort()
        size = len(events)
        self.end = size + 1
        self.op = [-1, *(i for _, _, i in events), -1]
        self.is_call = [False, *(kind == 0 for _, kind, _ in events), False]
        self.next = [*range(1, size + 2), 0]
        self.prev = [0, *range(size + 1)]
        self.calls = [0] * len(ops)
        self.returns = [0] * len(ops)
        for at, (_, kind, i) in enumerate(events, 1):
            (self.returns if kind else self.calls)[i] = at

    def lift(self, i: int) -> None:
        for at in (self.calls[i], self.returns[i]):
            if at:
                self.next[self.prev[at]] = self.next[at]
                self.prev[self.next[at]] = self.prev[at]

    def unlift(self, i: int) -> None:
        for at in (self.returns[i], self.calls[i]):
            if at:
                self.next[self.prev[at]] = at
                self.prev[self.next[at]] = at


def _search(operations: Sequence[Operation], steps_max: int) -> tuple[bool | None, int]:
    """Returns (linearizable, steps) for one key. The first is None if `steps_max` did not suffice."""
    interesting = _interesting(operations)
    ops = [_unify(op, interesting) for op in _relevant(operations)]
    ops.sort(key=lambda op: (op.returned is None, op.called))
    known = sum(op.returned is not None for op in ops)
    before = _predecessors(ops, known)
    events = _Events(ops)
    # Placed are all known ones before `base`, from there on those in `mask`, and the unknown in `extra`
    base = mask = extra = steps = 0
    value: Hashable = None
    stack: list[tuple[int, int, int, int, Hashable]] = []
    visited: set[tuple[int, int, int, Hashable]] = set()
    at = events.next[0]
    while base < known:
        if events.is_call[at]:
            i = events.op[at]
            after = _step(ops[i], value)
            early = i >= known and before[i - known] >= 0 and not extra >> before[i - known] & 1
            if after is not _NOTHING and not early:
                steps += 1
                if steps > steps_max:
                    return None, steps
                new = _place(i, base, mask, extra, known)
                if (*new, after) not in visited:
                    visited.add((*new, after))
                    stack.append((i, base, mask, extra, value))
                    (base, mask, extra) = new
                    value = after
                    events.lift(i)
                    at = events.next[0]
                    continue
            at = events.next[at]
            continue
        if not stack:
            return False, steps
        i, base, mask, extra, value = stack.pop()
        events.unlift(i)
        at = events.next[events.calls[i]]
    return True, steps


def _place(i: int, base: int, mask: int, extra: int, known: int) -> tuple[int, int, int]:
    if i >= known:
        return base, mask, extra | 1 << (i - known)
    mask |= 1 << (i - base)
    while mask & 1:
        mask = mask >> 1
        base = base + 1
    return base, mask, extra


def _until(operations: Sequence[Operation], time: float) -> list[Operation]:
    """Returns the history as it was known at `time`. Calls without a response by then are unknown."""
    return [
        op if op.returned is None or op.returned <= time else replace(op, returned=None)
        for op in operations
        if op.called <= time
    ]


def _window(operations: Sequence[Operation], steps_max: int) -> tuple[Operation, ...]:
    """Reduces a violation to its shortest prefix, without operations that do not matter."""
    budget = min(steps_max, _SHRINK_STEPS_MAX)

    def violated(ops: Sequence[Operation]) -> bool:
        nonlocal budget
        ok, steps = _search(ops, max(budget, 0))
        budget -= steps
        return ok is False

    times = sorted({op.returned for op in operations if op.returned is not None})
    low = 0
    high = len(times) - 1
    while low < high:
        middle = (low + high) // 2
        if violated(_until(operations, times[middle])):
            high = middle
        else:
            low = middle + 1
    window = _until(operations, times[low])
    if not violated(window):  # the budget was too small to decide
        return tuple(operations[-_SHRINK_MAX:])
    if len(window) <= _SHRINK_MAX:
        # Reads are removed first, because then writes that nobody read can be removed, too
        for op in sorted(window, key=lambda op: (op.kind is not OperationKind.READ, op.called)):
            rest = [other for other in window if other is not op]
            if not _is_source(op, rest) and violated(rest):
                window = rest
    return tuple(sorted(window, key=lambda op: op.called))


def _is_source(op: Operation, rest: Iterable[Operation]) -> bool:
    """Returns True if another operation saw what `op` wrote. Then the violation depends on it."""
    if op.kind not in {OperationKind.WRITE, OperationKind.CAS} or (
        op.kind is OperationKind.CAS and op.result is False
    ):
        return False
    value = _written(op)
    return any(
        (other.kind is OperationKind.READ and other.result == value and other.returned is not None)
        or (other.kind is OperationKind.CAS and _pair(other)[0] == value)
        for other in rest
    )
