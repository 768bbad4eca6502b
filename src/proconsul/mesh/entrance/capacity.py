"""A limited number of places that several owners share. There is no I/O here."""

from collections.abc import Callable, Hashable, Iterator


class FairCapacity[Owner: Hashable, Item: Hashable]:
    """Beyond the limit, the owner with the most items loses its oldest. So a flood displaces only itself.

    Among equals, the owner that has had items the longest loses, unless `is_favoured` is true for it.
    """

    def __init__(self, limit: int, is_favoured: Callable[[Owner], bool] = lambda _: False) -> None:
        self._limit = limit
        self._is_favoured = is_favoured
        self._items: dict[Owner, dict[Item, None]] = {}
        """Both levels have the oldest first. No inner dictionary is empty."""
        self._total = 0

    def __len__(self) -> int:
        return self._total

    def __iter__(self) -> Iterator[Item]:
        return (item for items in self._items.values() for item in items)

    def count(self, owner: Owner) -> int:
        """Returns the number of items of one owner."""
        return len(self._items.get(owner, ()))

    def add(self, owner: Owner, item: Item) -> Item | None:
        """Adds a new item. Returns the item that has lost its place for it, if the limit was reached."""
        self._items.setdefault(owner, {})[item] = None
        self._total += 1
        if self._total <= self._limit:
            return None
        loser = max(self._items, key=lambda each: (self.count(each), not self._is_favoured(each)))
        displaced = next(iter(self._items[loser]))
        self.discard(loser, displaced)
        return displaced

    def discard(self, owner: Owner, item: Item) -> None:
        """Frees the place of an item, if it still has one."""
        items = self._items.get(owner, {})
        if item in items:
            del items[item]
            self._total -= 1
            if not items:
                del self._items[owner]
