"""Wakes those who wait for a result to change, after the commits that concern it.

A dependency of a query is named by a hashable key, such as the name of a table or the result of `kv_key`. A
transaction collects the keys that it touches. After its commit, every callback that is registered for one of
them is called once. This happens in steps, because thousands may wait for the same key.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from itertools import takewhile
from typing import Any, Generic, NamedTuple, TypeVar

from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import ROWS_PER_STEP, Steps, run_to_completion

T_co = TypeVar("T_co", covariant=True)
type Callback = Callable[[], object]

_KEYS_PER_STEP = 256
"""How many keys are looked up among the watches in one step."""
_CHANGES_KEPT = 4096
"""How many keys of each kind keep the version of their last change. This is more than the number that change
while one result is computed."""
LOCAL_INDEXES_MAX = 16_384
"""With more local indexes, one common index replaces them all."""
_LOCAL = "proconsul."
_KV = "kv"
_KV_PREFIX = "kv-prefix"


def kv_key(key: str) -> Hashable:
    """Changes of exactly this key."""
    return (_KV, key)


def kv_prefix_key(prefix: str) -> Hashable:
    """Changes of any key that starts with `prefix`."""
    return (_KV_PREFIX, prefix)


def _is_of_kv(key: Hashable) -> bool:
    return isinstance(key, tuple) and key[0] in {_KV, _KV_PREFIX}


class _Registration:
    __slots__ = ("callback", "keys")

    def __init__(self, callback: Callback, keys: tuple[Hashable, ...]) -> None:
        self.callback: Callback | None = callback
        self.keys = keys


class WatchRegistry:
    """The waiting callbacks of one store, by key."""

    __slots__ = (
        "_by_key", "_changed", "_known_since", "_kv_changed", "_kv_known_since", "_local_floor",
        "_local_indexes", "_prefix_lengths", "generation", "run", "version",
    )  # fmt: skip

    def __init__(self) -> None:
        self._by_key: dict[Hashable, dict[_Registration, None]] = {}
        self._prefix_lengths: dict[int, int] = {}
        self._changed: dict[Hashable, int] = {}
        """The version of the last change of each key that is not of the key-value store, oldest first."""
        self._kv_changed: dict[Any, int] = {}
        """The same for the results of `kv_key`."""
        self._known_since = 0
        """Changes up to this version are forgotten, so all older results count as outdated."""
        self._kv_known_since = 0
        """Changes of KV keys up to this version are forgotten. That does not outdate other results."""
        self._local_indexes: dict[Hashable, int] = {}
        self._local_floor = 0
        """The local index of all keys that are not in `_local_indexes`."""
        self.run: Callable[[Steps[None]], object] = run_to_completion
        """Runs what wakes the callbacks: synchronously, or on the scheduler where there is an event loop."""
        self.version = 0
        """Counts commits, so that those between the taking of a watch and its `add` are noticed."""
        self.generation = 0
        """Counts replacements of the whole state, after which indexes no longer compare."""

    def __len__(self) -> int:
        """Keys that somebody waits for."""
        return len(self._by_key)

    def local_index(self, *keys: Hashable) -> int:
        """Returns the Raft index of the last change of `keys` that the replicated indexes miss, or 0.

        The replicated indexes must equal Consul's, and some of them stand still or fall when rows leave a
        result. Queries therefore also count these indexes, which a Consul server does not maintain.
        """
        indexes = self._local_indexes
        floor = self._local_floor
        return max(indexes.get(key, floor) for key in keys) if indexes else floor

    def raise_local(self, keys: Iterable[Hashable], index: int) -> None:
        """Sets the local index of `keys` to that of the command that is being committed."""
        self._local_indexes.update(dict.fromkeys(keys, index))
        if len(self._local_indexes) > LOCAL_INDEXES_MAX:
            self._local_indexes = {}
            self._local_floor = index

    def local_index_rows(self) -> dict[str, int]:
        """Returns the local indexes as rows of a snapshot's index table. Consul keeps them without use."""
        rows = {_LOCAL: self._local_floor} if self._local_floor else {}
        for key, index in self._local_indexes.items():
            rows[_LOCAL + (".".join(key) if isinstance(key, tuple) else str(key))] = index
        return rows

    def take_local_indexes(self, table: dict[str, int]) -> None:
        """Moves the rows of `local_index_rows` out of a restored index table."""
        self._local_indexes = {}
        self._local_floor = table.pop(_LOCAL, 0)
        for name in [name for name in table if name.startswith(_LOCAL)]:
            topic, dot, rest = name.removeprefix(_LOCAL).partition(".")
            self._local_indexes[(topic, rest) if dot else topic] = table.pop(name)

    def register(self, keys: tuple[Hashable, ...], callback: Callback) -> _Registration:
        registration = _Registration(callback, keys)
        for key in keys:
            waiting = self._by_key.get(key)
            if waiting is None:
                waiting = self._by_key[key] = {}
                self._count_prefix(key, 1)
            waiting[registration] = None
        return registration

    def unregister(self, registration: _Registration) -> None:
        registration.callback = None
        for key in registration.keys:
            waiting = self._by_key.get(key)
            if waiting is None or registration not in waiting:
                continue
            del waiting[registration]
            if not waiting:
                del self._by_key[key]
                self._count_prefix(key, -1)

    def fire(self, touched: AbstractSet[Hashable], trees: Sequence[SortedRows[Any]] = ()) -> None:
        """Calls everyone who waits for one of `touched`, or for a key of one of the `trees`, each once.

        Trees are parts of the key-value store that were deleted.
        """
        self.version += 1
        self._keep_changes(touched)
        if trees:
            self._kv_known_since = self.version
        if not self._by_key:
            return
        keys = self._concerned(touched, trees)
        if trees or len(touched) * (1 + len(self._prefix_lengths)) > _KEYS_PER_STEP:
            self.run(self._wake(keys))
        elif watched := [key for key in keys if key in self._by_key]:
            self.run(self._wake(watched))

    def _wake(self, keys: Iterable[Hashable]) -> Steps[None]:
        """Wakes the callers in steps. Those that begin to wait meanwhile may be woken, too, and ask again."""
        woken: dict[_Registration, None] = {}
        for count, key in enumerate(keys, start=1):
            if waiting := self._by_key.get(key):
                woken.update(waiting)
            if count % _KEYS_PER_STEP == 0:
                yield
        for count, registration in enumerate(woken, start=1):
            # It may have been cancelled, or woken by a later commit.
            if (callback := registration.callback) is not None:
                self.unregister(registration)
                callback()
            if count % ROWS_PER_STEP == 0:
                yield

    def _concerned(
        self, touched: Iterable[Hashable], trees: Sequence[SortedRows[Any]]
    ) -> Iterator[Hashable]:
        """Yields the keys of the watches that a commit concerns.

        It yields None for each watch that is compared with a tree in vain, so that the caller can count it.
        """
        lengths = list(self._prefix_lengths)
        for key in touched:
            yield key
            if lengths and isinstance(key, tuple) and key[0] == _KV:
                yield from ((_KV_PREFIX, key[1][:n]) for n in lengths if n <= len(key[1]))
        for tree in trees:
            for key in list(self._by_key):
                kind, name = key[:2] if isinstance(key, tuple) else ("", "")
                is_key = kind == _KV
                is_prefix = kind == _KV_PREFIX
                has_changed = (is_key and name in tree) or (is_prefix and tree.has_prefix(name))
                yield key if has_changed else None

    def _keep_changes(self, touched: AbstractSet[Hashable]) -> None:
        """Notes that the present version changed `touched`. Forgets older changes if there are too many."""
        version = self.version
        of_kv = self._kv_changed
        others = self._changed
        if len(touched) > _CHANGES_KEPT:
            self._known_since = version
            return
        for key in touched:
            if isinstance(key, tuple) and key[0] == _KV:
                of_kv.pop(key, None)  # so that it becomes the last one
                of_kv[key] = version
            else:
                others.pop(key, None)
                others[key] = version
        if len(of_kv) > _CHANGES_KEPT:
            self._kv_changed = {}
            self._kv_known_since = version
        if len(others) > _CHANGES_KEPT:
            newer = list(others.items())[-_CHANGES_KEPT // 2 :]
            self._changed = dict(newer)
            self._known_since = max(newer[0][1], self._known_since)

    def has_changed(self, keys: tuple[Hashable, ...], since: int) -> bool:
        """Whether a commit after the version `since` may have touched one of `keys`."""
        if since < self._known_since:
            return True
        if since < self._kv_known_since and any(map(_is_of_kv, keys)):
            return True
        of_kv = self._kv_changed
        others = self._changed
        if any((of_kv.get(key) or others.get(key, 0)) > since for key in keys):
            return True
        prefixes = tuple(key[1] for key in keys if isinstance(key, tuple) and key[0] == _KV_PREFIX)
        if prefixes:
            for (_, name), version in reversed(of_kv.items()):
                if version <= since:
                    break
                if name.startswith(prefixes):
                    return True
        return False

    def changed_since(self, since: int, topics: tuple[str, ...]) -> set[str] | None:
        """Returns the names in the keys (topic, name) that changed after a version; None if forgotten."""
        if not self._known_since <= since <= self.version:
            return None
        later = takewhile(lambda change: change[1] > since, reversed(self._changed.items()))
        return {key[1] for key, _ in later if isinstance(key, tuple) and key[0] in topics}

    def fire_all(self) -> None:
        """Call everyone, for when the whole state was replaced."""
        self.version += 1
        self.generation += 1
        self._changed.clear()
        self._kv_changed.clear()
        self._known_since = self.version
        if self._by_key:
            self.run(self._wake(list(self._by_key)))

    def _count_prefix(self, key: Hashable, change: int) -> None:
        if not (isinstance(key, tuple) and key[0] == _KV_PREFIX):
            return
        length = len(key[1])
        count = self._prefix_lengths.get(length, 0) + change
        if count:
            self._prefix_lengths[length] = count
        else:
            del self._prefix_lengths[length]


class Watch:
    """What a result depends on. Costs nothing until `add` is called."""

    __slots__ = ("_index_now", "_keys", "_registrations", "_registry", "_version", "generation")

    def __init__(
        self,
        registry: WatchRegistry,
        keys: tuple[Hashable, ...],
        index_now: Callable[[], int] | None = None,
    ) -> None:
        """`index_now()` returns the index that the result would have now.

        It promises that the value stays the same as long as this index does, and nothing touches `keys`.
        """
        self._registry = registry
        self._keys = keys
        self._index_now = index_now
        self._version = registry.version
        self.generation = registry.generation
        """Which state the result is of; another one after a restore."""
        self._registrations: dict[Callback, _Registration] = {}

    def is_current(self, index: int | None) -> bool:
        """Whether the query would give the same value with the same `index` now.

        Most indexes also move with rows that the result does not show, so both are compared. Without an
        index or `index_now`, any commit ends this.
        """
        version = self._registry.version
        if version != self._version:
            if index is None or self._index_now is None or self._index_now() != index:
                return False
            if self._registry.has_changed(self._keys, self._version):
                return False
            self._version = version
        return True

    def has_fired(self) -> bool:
        """Returns True if a commit may have changed the result since it was read."""
        registry = self._registry
        return registry.version != self._version and registry.has_changed(self._keys, self._version)

    def add(self, callback: Callback) -> None:
        """Call `callback` once, after the next commit that concerns the result.

        If that commit came while the result was computed, `callback` is called before `add` returns.
        """
        if self.has_fired():
            callback()
            return
        self.cancel(callback)
        self._registrations[callback] = self._registry.register(self._keys, callback)

    def cancel(self, callback: Callback) -> None:
        """Forget `callback`; harmless if it was called or never added."""
        registration = self._registrations.pop(callback, None)
        if registration is not None:
            self._registry.unregister(registration)

    def cached_while(self, condition: Callable[[], bool]) -> Watch:
        """Makes `is_current` also depend on a condition that wakes nobody. Returns this watch."""
        if (index_now := self._index_now) is not None:
            self._index_now = lambda: index_now() if condition() else 0
        return self

    def merged(self, *others: Watch) -> Watch:
        """A watch that fires when any of these would."""
        keys = list(self._keys)
        version = self._version
        generation = self.generation
        for other in others:
            keys += other._keys  # noqa: SLF001 - own class
            version = min(version, other._version)  # noqa: SLF001 - the same
            generation = min(generation, other.generation)
        both = Watch(self._registry, tuple(keys))
        both._version = version
        both.generation = generation
        return both


class QueryResult(NamedTuple, Generic[T_co]):  # noqa: UP046 - mypy would infer an invariant type
    """A query's result: the index to block on (never 0), the value, and what wakes it."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs
    value: T_co
    watch: Watch
