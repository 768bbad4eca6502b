"""How locks and semaphores are stored in keys, as in Consul's `api/lock.go` and `api/semaphore.go`.

`consul lock` and programs in Go may compete for the same keys, so the flags and values must not change.
"""

import base64
import json

from proconsul.client.api import calls
from proconsul.client.call import ApiCall
from proconsul.client.errors import LockConflictError
from proconsul.client.recipes.routine import Routine, result_of
lazy from proconsul.client.models import KVPair

LOCK_FLAG = 0x2DDCCBC058A50C18
SEMAPHORE_FLAG = 0xE0F69A2BAA414DE0


class MutexLayout:
    """A key that one session holds."""

    limit = 1

    def __init__(self, key: str, value: bytes | str) -> None:
        self.key = key
        self._value = value
        single = calls.kv.get(key, consistent=True)
        self.read: ApiCall[list[KVPair]] = single.returning("list[KVPair]")

    def holders(self, entries: list[KVPair]) -> list[str]:
        """Returns the session that holds the key, if any. Raises `LockConflictError`."""
        if entries and entries[0].flags != LOCK_FLAG:
            raise LockConflictError("Existing key does not match lock use")
        return [entry.session for entry in entries if entry.session]

    def claim(self, session: str, _entries: list[KVPair]) -> Routine[bool]:
        """Tries to take the lock. Returns False if somebody was faster, or during the lock delay."""
        return result_of(calls.kv.put(self.key, self._value, flags=LOCK_FLAG, acquire=session))

    def release(self, session: str) -> Routine[bool]:
        """Deletes the key, which starts no lock delay. Returns False if the session did not hold it."""
        while session in self.holders(entries := (yield from result_of(self.read))):
            if (yield from result_of(calls.kv.delete(self.key, cas=entries[0].modify_index))):
                return True
        return False


class SemaphoreLayout:
    """A folder with a key for each contender. Its key `.lock` lists at most `limit` holders."""

    def __init__(self, folder: str, value: bytes | str, limit: int) -> None:
        self.key = f"{folder}.lock"
        self.limit = limit
        self._folder = folder
        self._value = value
        self.read = calls.kv.list(folder, consistent=True)

    def holders(self, entries: list[KVPair]) -> list[str]:
        """Returns the holders whose sessions still exist. Raises `LockConflictError`."""
        entry = next((entry for entry in entries if entry.key == self.key), None)
        if entry is not None and entry.flags != SEMAPHORE_FLAG:
            raise LockConflictError("Existing key does not match semaphore use")
        if entry is None or not entry.value:
            return []
        try:
            state = dict(json.loads(entry.value))
        except (ValueError, TypeError) as error:
            raise LockConflictError(f"lock decoding failed: {error}") from None
        if (limit := state.get("Limit", 0)) != self.limit:
            raise LockConflictError(
                f"semaphore limit conflict (lock: {limit}, local: {self.limit})"
            )
        alive = {entry.session for entry in entries}
        return [session for session in state.get("Holders") or () if session in alive]

    def claim(self, session: str, entries: list[KVPair]) -> Routine[bool]:
        """Tries to take a free slot. Returns False during a lock delay.

        True only says that the holders have changed. If somebody else wrote first, a slot may still be free.
        """
        if all(entry.session != session for entry in entries):
            contender = self._folder + session
            acquire = calls.kv.put(contender, self._value, flags=SEMAPHORE_FLAG, acquire=session)
            if not (yield from result_of(acquire)):
                return False
        yield from self._write([*self.holders(entries), session], entries)
        return True

    def release(self, session: str) -> Routine[bool]:
        """Frees the slot, and deletes the list with the last one. Returns False if the session had none."""
        while session in (holders := self.holders(entries := (yield from result_of(self.read)))):
            holders.remove(session)
            if (yield from self._write(holders, entries)):
                yield calls.kv.delete(self._folder + session)
                return True
        return False

    def _write(self, holders: list[str], entries: list[KVPair]) -> Routine[bool]:
        state = json.dumps({"Limit": self.limit, "Holders": dict.fromkeys(holders, True)})
        index = modify_index(self.key, entries)
        if not holders:
            return result_of(calls.kv.delete(self.key, cas=index))
        return result_of(calls.kv.put(self.key, state, flags=SEMAPHORE_FLAG, cas=index))


type LockLayout = MutexLayout | SemaphoreLayout


def layout_below(prefix: str, limit: int, value: bytes | str = b"") -> LockLayout:
    """Returns the keys that `consul lock -n=limit prefix` uses."""
    if limit < 1:
        raise ValueError(f"the limit of a lock must be at least 1, not {limit}")
    folder = "".join(f"{name}/" for name in prefix.split("/") if name)
    if limit == 1:
        return MutexLayout(f"{folder}.lock", value)
    return SemaphoreLayout(folder, value, limit)


def modify_index(key: str, entries: list[KVPair]) -> int:
    """Returns the index of the last write to the key, or 0 if it does not exist."""
    return next((entry.modify_index for entry in entries if entry.key == key), 0)


def detach_data(layout: LockLayout, session: str) -> Routine[None]:
    """Unlocks a key that somebody has overwritten with data, so that it outlasts the session."""
    index = 0
    while True:
        entry = yield from result_of(calls.kv.get(layout.key, consistent=True))
        if entry is None or entry.session != session or entry.flags == LOCK_FLAG:
            return
        if entry.modify_index == index:
            raise LockConflictError(f"{entry.key} was overwritten, and cannot be unlocked")
        index = entry.modify_index
        check = {"Verb": "check-index", "Key": entry.key, "Index": index}
        unlock = {
            "Verb": "unlock",
            "Key": entry.key,
            "Session": session,
            "Flags": entry.flags,
            "Value": base64.b64encode(entry.value or b"").decode(),
        }
        yield calls.txn.apply([{"KV": check}, {"KV": unlock}])


def delete_if_unused(layout: LockLayout) -> Routine[bool]:
    """Deletes the key of the lock. Returns False if somebody holds it."""
    entries = yield from result_of(layout.read)
    if layout.holders(entries):
        return False
    index = modify_index(layout.key, entries)
    return not index or (yield from result_of(calls.kv.delete(layout.key, cas=index)))
