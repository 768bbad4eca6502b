"""Finds out whether ACLs hide keys from a listing, without visiting them."""

from proconsul.acl.filtering import AclFilter
from proconsul.state.store import Store
from proconsul.state.watch import Watch


class HiddenKeys:
    """Compares the number of keys in a folder with the number that a listing shows.

    Create it in the step that selects the rows. For the prefix `app`, only `app` and `app/...` count. If
    `apple` did, as in Consul, any token could find the names of all keys letter by letter.
    """

    def __init__(self, store: Store, prefix: str, acl: AclFilter) -> None:
        self._store = store
        self._prefix = prefix
        self._acl = acl
        self._folder = prefix and prefix.removesuffix("/") + "/"
        self.are_possible = not acl.authorizer.key_read_all(prefix)
        """If this is False, the listing need not call `shows`."""
        self._stored = self._count()
        self._shown = 0

    def _count(self) -> int:
        if not (self._acl.reports and self.are_possible):
            return 0
        keys = self._store.tables.kvs
        return keys.count(self._folder) + (self._prefix != self._folder and self._prefix in keys)

    def shows(self, key: str) -> bool:
        """Returns True if the caller may read the key. Call it once for each key of the listing."""
        is_readable = self._acl.authorizer.key_read(key)
        self._shown += is_readable and (key.startswith(self._folder) or key == self._prefix)
        return is_readable

    def note(self) -> None:
        """Notes the outcome in the filter, after the listing."""
        self._acl.note(self._stored <= self._shown)

    def watched(self, watch: Watch) -> Watch:
        """Notes whether keys are hidden. The returned watch expires cached responses when that changes."""
        self.note()
        had_hidden = self._stored > self._shown
        return watch.cached_while(lambda: (self._count() > self._shown) == had_hidden)
