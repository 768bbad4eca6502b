"""A transfer of shared keys ends at one moment of the primary, whatever happens meanwhile.

See docs/design/replication.md.
"""

import random
from collections.abc import Callable
from copy import replace

import pytest

from proconsul.domain.base import bytes_of, decode, encode
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse, KnownRows, TreeChanges
from proconsul.domain.kv import sharing as s
from proconsul.domain.kv.types import DirEntry
from proconsul.federation.sync import history, transfer
from proconsul.federation.sync.history import ResponseCapacity, RowHistory
from proconsul.federation.sync.transfer import Transfer
from proconsul.federation.sync.tree import StoredTree, empty_tree
from proconsul.state import sorted_rows
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import run_to_completion

PREFIXES = ("a/", "b")
NAMES = [*map(str, range(60)), "", "é", "\udcff", "A", "a"]
VALUES = (b"", b"1", b"2", b"\xff\xc0", b"x" * 100)


class Primary:
    """Responds as the leader does, and lets `between` run before each response."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.rows = SortedRows[DirEntry]()
        self.between: Callable[[], None] = lambda: None
        self.sent_rows = 0
        self.restart()

    def restart(self) -> None:
        self._histories = {prefix: RowHistory(empty_tree(SortedRows())) for prefix in PREFIXES}

    def change(self, count: int) -> None:
        rng = self._rng
        for _ in range(count):
            key = rng.choice((*PREFIXES, "c")) + rng.choice(NAMES)
            if rng.random() < 0.02:
                self.rows.cut(key[:3])
            elif key in self.rows and rng.random() < 0.4:
                self.rows.pop(key)
            else:
                self.rows.put(key, DirEntry.of(key, rng.choice(VALUES), flags=rng.randrange(2)))
        for prefix, keys in self._histories.items():
            keys.advance(run_to_completion(keys.tree.updated(self.rows.part(prefix))))

    async def ask(self, request: ChangesRequest) -> ChangesResponse:
        self.between()
        self.change(0)
        named = {row.prefix: row for row in decode(encode(request.known), list[KnownRows])}
        capacity = ResponseCapacity(600)
        shares = [
            replace(
                keys.changes_for(named.get(prefix, KnownRows()), capacity),
                share=s.SharedPrefix(prefix, version=s.KeysVersion(digest=keys.tree.digest)),
            )
            for prefix, keys in self._histories.items()
        ]
        self.sent_rows += sum(len(changes.rows or ()) for changes in shares)
        return decode(encode(ChangesResponse(tag="new", shares=shares)), ChangesResponse)


def contents(rows: SortedRows[DirEntry]) -> dict[str, tuple[int, bytes]]:
    return {key: (row.flags, bytes_of(row.raw_value)) for key, row in rows.items()}


def transfer_from(rows: SortedRows[DirEntry]) -> Transfer:
    async def local(prefix: str) -> StoredTree:
        return run_to_completion(empty_tree(SortedRows()).updated(rows.part(prefix)))

    return Transfer(local)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "CHANGED_KEYS_MAX", 30)
    monkeypatch.setattr(transfer, "NAMED_ROWS_MAX", 10)
    monkeypatch.setattr(sorted_rows, "CHUNK_ROWS_MAX", 8)


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.ci if seed > 1 else ()) for seed in range(12)]
)
async def test_a_transfer_ends_at_the_primarys_keys_through_writes_restarts_and_failures(
    seed: int,
) -> None:
    rng = random.Random(seed)
    primary = Primary(rng)
    primary.change(100)
    saved = primary.rows.part()
    site = transfer_from(saved)

    def disturb() -> None:
        primary.change(rng.choice((0, 0, 1, 3)))
        if rng.random() < 0.05:
            primary.restart()
        if rng.random() < 0.05:
            raise TimeoutError

    primary.between = disturb
    completed = 0
    while completed < 12:
        try:
            await site.run(primary.ask, {}, "")
        except TimeoutError, DomainError:
            continue
        completed += 1
        for prefix in PREFIXES:
            assert contents(site.trees[prefix].rows) == contents(primary.rows.part(prefix))
        if rng.random() < 0.2:
            primary.rows = saved.part()
        primary.change(rng.choice((1, 5, 100)))


@pytest.mark.parametrize("restarts", [False, True])
async def test_only_the_rows_that_differ_travel(restarts: bool) -> None:
    primary = Primary(random.Random(0))
    primary.change(200)
    site = transfer_from(primary.rows.part())
    await site.run(primary.ask, {}, "")
    assert primary.sent_rows == 0
    primary.rows.pop(next(iter(primary.rows)))
    primary.rows.put("a/new", DirEntry.of("a/new"))
    if restarts:
        primary.restart()
    await site.run(primary.ask, {}, "")
    assert primary.sent_rows == 1
    assert contents(site.trees["a/"].rows) == contents(primary.rows.part("a/"))


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        (TreeChanges(s.SharedPrefix("a/"), rows=[s.SharedRow("other")]), "not under"),
        (TreeChanges(s.SharedPrefix("")), "not under"),
        (TreeChanges(s.SharedPrefix("a/")), "faster than"),
    ],
)
async def test_a_response_that_cannot_be_right_fails(changes: TreeChanges, error: str) -> None:
    async def ask(_request: ChangesRequest) -> ChangesResponse:
        return ChangesResponse(tag="new", shares=[changes])

    with pytest.raises(DomainError, match=error):
        await transfer_from(SortedRows()).run(ask, {}, "")
