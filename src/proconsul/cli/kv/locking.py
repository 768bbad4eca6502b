"""Locks and semaphores on keys, as in Consul's client (`api/lock.go`, `api/semaphore.go`).

Commands of Consul may compete for the same keys. So flags, values and the order of requests are the
same as there.
"""

from __future__ import annotations

import base64
import json
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from itertools import repeat
from typing import Any

from typing_extensions import override

from proconsul.client import ApiError, Client
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import format_duration

LOCK_FLAG = 0x2DDCCBC058A50C18
SEMAPHORE_FLAG = 0xE0F69A2BAA414DE0
"""These flags mark the keys of locks and of semaphores, and distinguish them from all others."""
KEY = ".lock"
SESSION_TTL_S = 15
WAIT_S = 15.0
LOCK_DELAY_RETRY_S = 5.0
MONITOR_RETRY_S = 1.0


class InUseError(CommandError):
    """Somebody else holds the lock, so its keys cannot be deleted."""


class _Session:
    """A session that is renewed until it is destroyed."""

    def __init__(self, client: Client, name: str, behavior: str) -> None:
        self._client = client
        body: dict[str, str] = {"Name": name, "TTL": f"{SESSION_TTL_S}s"}
        if behavior:
            body["Behavior"] = behavior
        with error_prefix("failed to create session"):
            self.id = str(json.loads(client.put_json("/v1/session/create", body))["ID"])
        self._over = threading.Event()
        threading.Thread(target=self._renew, daemon=True).start()

    def _renew(self) -> None:
        while not self._over.wait(SESSION_TTL_S / 2):
            try:
                self._client.put(f"/v1/session/renew/{self.id}")
            except ApiError as error:
                if error.status == 404:
                    return
            except CommandError:
                continue

    def destroy(self) -> None:
        self._over.set()
        try:
            self._client.put(f"/v1/session/destroy/{self.id}")
        except CommandError:
            return  # the session ends with its TTL


class Lockable(ABC):
    """The common part of locks and semaphores. `once_s` is the time limit, 0 for none."""

    behavior = ""
    """The behaviour of the session, or "" for the default."""

    def __init__(self, client: Client, prefix: str, name: str, once_s: float, retries: int) -> None:
        self._client = client
        self._prefix = prefix.rstrip("/")
        self._name = name
        self._once_s = once_s
        self._retries = retries
        self._key = f"{self._prefix}/{KEY}" if self._prefix else KEY
        self._session: _Session | None = None

    @property
    def session_id(self) -> str:
        assert self._session is not None
        return self._session.id

    def _waits(self) -> Iterator[float]:
        """Yields the wait of each query in seconds, until the time is up."""
        if not self._once_s:
            yield from repeat(WAIT_S)
        deadline = time.monotonic() + self._once_s
        left_s = self._once_s
        while left_s >= 0:
            yield left_s
            left_s = deadline - time.monotonic()

    def acquire(self) -> bool:
        """Waits for the lock. Returns False if the time is up. Raises `CommandError`."""
        self._session = _Session(self._client, self._name, self.behavior)
        got = False
        try:
            got = self._acquire()
        finally:
            if not got:
                self._end_session()
        return got

    @abstractmethod
    def release(self) -> None: ...

    @abstractmethod
    def cleanup(self) -> None:
        """Deletes the keys if nobody uses them. Raises `InUseError`."""

    @abstractmethod
    def _acquire(self) -> bool: ...

    @abstractmethod
    def _read(self, query: dict[str, Any]) -> tuple[list[dict[str, Any]], int]: ...

    @abstractmethod
    def _is_ours(self, rows: list[dict[str, Any]]) -> bool: ...

    def watch(self, lost: Callable[[], None]) -> None:
        """Calls `lost` on another thread as soon as the lock is lost."""
        threading.Thread(target=self._watch, args=(lost,), daemon=True).start()

    def _watch(self, lost: Callable[[], None]) -> None:
        index = 0
        retries = self._retries
        while True:
            query: dict[str, Any] = {"consistent": "", **({"index": str(index)} if index else {})}
            try:
                rows, index = self._read(query)
                if not self._is_ours(rows):
                    break
                retries = self._retries
            except ApiError as error:
                # Status 0 means that there was no response at all, which may be temporary, too.
                if retries <= 0 or error.status not in (0, 500):
                    break
                time.sleep(MONITOR_RETRY_S)
                retries = retries - 1
                index = 0
            except CommandError:
                break
        lost()

    def _end_session(self) -> None:
        if self._session is not None:
            self._session.destroy()


class Lock(Lockable):
    """A key that is held by one session."""

    @override
    def _read(self, query: dict[str, Any]) -> tuple[list[dict[str, Any]], int]:
        rows, index = self._client.get_indexed(f"/v1/kv/{self._key}", query)
        return rows or [], index

    @override
    def _is_ours(self, rows: list[dict[str, Any]]) -> bool:
        return bool(rows) and rows[0].get("Session") == self.session_id

    @override
    def _acquire(self) -> bool:
        index = 0
        for wait_s in self._waits():
            query = {"wait": format_duration(wait_s), **({"index": str(index)} if index else {})}
            with error_prefix("failed to read lock"):
                rows, found = self._read(query)
            if rows and rows[0]["Flags"] != LOCK_FLAG:
                raise CommandError("Existing key does not match lock use")
            if self._is_ours(rows):
                return True
            if rows and rows[0].get("Session"):
                index = found
                continue
            if self._put("acquire"):
                return True
            rows, found = self._read({"wait": format_duration(wait_s)})
            if rows and rows[0].get("Session"):
                index = found
            else:
                time.sleep(LOCK_DELAY_RETRY_S)  # the lock delay after an invalidated session
        return False

    def _put(self, what: str) -> bool:
        query = {"flags": str(LOCK_FLAG), what: self.session_id}
        with error_prefix(f"failed to {what} lock"):
            return b"true" in self._client.put(f"/v1/kv/{self._key}", b"", query)

    @override
    def release(self) -> None:
        """Releases the lock and ends the session."""
        try:
            self._put("release")
        finally:
            self._end_session()

    @override
    def cleanup(self) -> None:
        """Deletes the key if nobody holds it. Raises `InUseError`."""
        with error_prefix("failed to read lock"):
            rows, _ = self._read({})
        if not rows:
            return
        if rows[0]["Flags"] != LOCK_FLAG:
            raise CommandError("Existing key does not match lock use")
        if rows[0].get("Session") or not _removed(self._client, self._key, rows[0], "lock"):
            raise InUseError("Lock in use")


class Semaphore(Lockable):
    """A prefix that at most `limit` sessions hold. Its key `.lock` lists the holders."""

    behavior = "delete"

    def __init__(
        self, client: Client, prefix: str, name: str, once_s: float, retries: int, limit: int
    ) -> None:
        super().__init__(client, prefix, name, once_s, retries)
        self._limit = limit

    @override
    def _read(self, query: dict[str, Any]) -> tuple[list[dict[str, Any]], int]:
        path = f"/v1/kv/{self._prefix}/" if self._prefix else "/v1/kv/"
        rows, index = self._client.get_indexed(path, {**query, "recurse": ""})
        return rows or [], index

    @override
    def _is_ours(self, rows: list[dict[str, Any]]) -> bool:
        return self.session_id in self._state(rows)[1]["Holders"]

    def _state(self, rows: list[dict[str, Any]]) -> tuple[dict[str, Any], dict[str, Any]]:
        """Returns the row of the key, and its value without holders whose session has ended."""
        row = next((candidate for candidate in rows if candidate["Key"] == self._key), None)
        if row is None:
            row = {"Flags": SEMAPHORE_FLAG, "ModifyIndex": 0, "Value": None}
        if row["Flags"] != SEMAPHORE_FLAG:
            raise CommandError("Existing key does not match semaphore use")
        value: dict[str, Any] = {"Limit": self._limit, "Holders": {}}
        if row["Value"]:
            with error_prefix("lock decoding failed", ValueError):
                value = json.loads(base64.b64decode(row["Value"]))
        alive = {entry.get("Session") for entry in rows}
        holders = {name: True for name in value.get("Holders") or {} if name in alive}
        return row, {"Limit": value.get("Limit", 0), "Holders": holders}

    @override
    def _acquire(self) -> bool:
        query = {"flags": str(SEMAPHORE_FLAG), "acquire": self.session_id}
        contender = f"/v1/kv/{self._prefix}/{self.session_id}"
        if b"true" not in self._client.put(contender, b"", query):
            raise CommandError("failed to make contender entry: <nil>")
        index = 0
        for wait_s in self._waits():
            asked = {"wait": format_duration(wait_s), **({"index": str(index)} if index else {})}
            with error_prefix("failed to read prefix"):
                rows, found = self._read(asked)
            row, state = self._state(rows)
            if state["Limit"] != self._limit:
                raise CommandError(
                    f"semaphore limit conflict (lock: {state['Limit']}, local: {self._limit})"
                )
            if len(state["Holders"]) >= self._limit:
                index = found
                continue
            state["Holders"][self.session_id] = True
            if self._write(state, row["ModifyIndex"]):
                return True
        return False

    def _write(self, state: dict[str, Any], index: int) -> bool:
        query = {"flags": str(SEMAPHORE_FLAG), "cas": str(index)}
        with error_prefix("failed to update lock"):
            response = self._client.put(f"/v1/kv/{self._key}", json.dumps(state).encode(), query)
        return b"true" in response

    @override
    def release(self) -> None:
        """Releases our place and ends the session."""
        try:
            while True:
                row, state = self._state(self._read({})[0])
                if state["Holders"].pop(self.session_id, None) is None:
                    break
                if self._write(state, row["ModifyIndex"]):
                    break
            self._client.delete(f"/v1/kv/{self._prefix}/{self.session_id}")
        finally:
            self._end_session()

    @override
    def cleanup(self) -> None:
        """Deletes the key if nobody holds a place. Raises `InUseError`."""
        with error_prefix("failed to read prefix"):
            rows, _ = self._read({})
        row, state = self._state(rows)
        if not row["ModifyIndex"]:
            return
        if state["Holders"] or not _removed(self._client, self._key, row, "semaphore"):
            raise InUseError("Semaphore in use")


def _removed(client: Client, key: str, row: dict[str, Any], what: str) -> bool:
    with error_prefix(f"failed to remove {what}"):
        return b"true" in client.delete(f"/v1/kv/{key}", {"cas": str(row["ModifyIndex"])})
