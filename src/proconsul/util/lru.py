"""Keeps a plain dictionary within a size, by dropping the entry that was stored least recently."""


def store_newest[K, V](entries: dict[K, V], key: K, value: V, size_max: int) -> V:
    """Stores a value as the last entry, drops the first one beyond `size_max`, and returns the value."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > size_max:
        del entries[next(iter(entries))]
    return value
