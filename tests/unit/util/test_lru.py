"""A dictionary that stays within a size."""

from proconsul.util.lru import store_newest


def test_the_entry_that_was_stored_least_recently_is_dropped() -> None:
    entries: dict[str, int] = {}
    for value, key in enumerate("abac"):
        assert store_newest(entries, key, value, size_max=2) == value
    assert list(entries.items()) == [("a", 2), ("c", 3)]
