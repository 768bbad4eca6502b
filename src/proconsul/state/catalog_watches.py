"""The watches and local indexes of one catalog: ours, or one that is imported from a peer.

All catalogs share the store's registry, so that one query can wait for several. A peer's keys have its name
in their topic. Its writes therefore wake neither our readers nor those of another peer.
"""

from collections.abc import Callable, Hashable

from proconsul.state.watch import Watch, WatchRegistry


def key_in(peer: str, key: Hashable) -> Hashable:
    """Returns the key that stands for `key` in the catalog of a peer, whose name is in lower case."""
    return (f"{key[0]}@{peer}", *key[1:]) if isinstance(key, tuple) else f"{key}@{peer}"


def local_index_key(peer: str) -> Hashable:
    """Returns the key of a peer's only local index. With one for each name, it could displace ours."""
    return ("imported", peer)


class CatalogWatches:
    """Translates the keys of the catalog's queries. `peer` is in lower case, and "" for our own catalog."""

    __slots__ = ("_peer", "_registry")

    def __init__(self, registry: WatchRegistry, peer: str = "") -> None:
        self._registry = registry
        self._peer = peer

    def watch(
        self, keys: tuple[Hashable, ...], index_now: Callable[[], int] | None = None
    ) -> Watch:
        if self._peer:
            keys = tuple(key_in(self._peer, key) for key in keys)
        return Watch(self._registry, keys, index_now)

    def local_index(self, *keys: Hashable) -> int:
        """Returns the index of the last change of `keys` that the replicated indexes miss, or 0."""
        if self._peer:
            return self._registry.local_index(local_index_key(self._peer))
        return self._registry.local_index(*keys)
