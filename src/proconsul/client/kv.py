"""The key-value store. It is not generated, because one route has a different result for each parameter."""

import builtins
from typing import Any

from proconsul.client.call import ApiCall, ApiGroup, ApiResponse, flag, operation, raw_body
from proconsul.client.errors import ApiError
from proconsul.client.model import from_json
lazy from proconsul.client.models import KVPair


class KvOperations[ClientT](ApiGroup[ClientT]):
    """Keys and values. `dc` is another datacenter, and `stale` and `consistent` are the modes of reads."""

    @operation
    def get(
        self, key: str, *, dc: str = "", stale: bool = False, consistent: bool = False
    ) -> ApiCall[KVPair | None]:
        """Returns the entry of a key, whose `value` is bytes, or None if the key does not exist."""
        return _read(key, _options(dc, stale, consistent)).returning(_entry)

    @operation
    def text(
        self, key: str, *, dc: str = "", stale: bool = False, consistent: bool = False
    ) -> ApiCall[str | None]:
        """Returns the value of a key, decoded from UTF-8, or None if the key does not exist."""
        return _read(key, _options(dc, stale, consistent)).returning(_text)

    @operation
    def leader(
        self, key: str, *, dc: str = "", stale: bool = False, consistent: bool = False
    ) -> ApiCall[str | None]:
        """Returns the candidate that has the leadership at a key, or None if nobody has it."""
        return _read(key, _options(dc, stale, consistent)).returning(_leader)

    @operation
    def list(
        self, prefix: str = "", *, dc: str = "", stale: bool = False, consistent: bool = False
    ) -> ApiCall[builtins.list[KVPair]]:
        """Returns the entries whose keys begin with the prefix, sorted by key."""
        query = {"recurse": "", **_options(dc, stale, consistent)}
        return _read(prefix, query).returning("list[KVPair]")

    @operation
    def keys(
        self,
        prefix: str = "",
        *,
        separator: str = "",
        dc: str = "",
        stale: bool = False,
        consistent: bool = False,
    ) -> ApiCall[builtins.list[str]]:
        """Returns the keys that begin with the prefix, each only up to the next `separator`."""
        query = {"keys": "", "separator": separator or None, **_options(dc, stale, consistent)}
        return _read(prefix, query).returning("list[str]")

    @operation
    def put(
        self,
        key: str,
        value: bytes | str = b"",
        *,
        flags: int = 0,
        cas: int | None = None,
        acquire: str | None = None,
        release: str | None = None,
        dc: str = "",
    ) -> ApiCall[bool]:
        """Writes a value. Returns False if the condition of `cas`, `acquire` or `release` is not met.

        Args:
            flags: A number of your choice that is stored with the value.
            cas: The `modify_index` that the key must still have. With 0, it must not exist.
            acquire: The session that takes the lock on the key.
            release: The session that releases its lock on the key.
        """
        query = {
            "flags": flags or None,
            "cas": cas,
            "acquire": acquire,
            "release": release,
            "dc": dc or None,
        }
        if key.startswith("/"):
            raise ApiError(f"Invalid key. Key must not begin with a '/': {key}")
        return ApiCall("PUT", f"/v1/kv/{key}", query, body=raw_body(value), returns="bool")

    @operation
    def delete(
        self, key: str, *, recurse: bool = False, cas: int | None = None, dc: str = ""
    ) -> ApiCall[bool]:
        """Deletes a key if it exists. Returns False if its `modify_index` differs from `cas`.

        With `recurse`, it deletes all keys that begin with `key`.
        """
        query = {"recurse": flag(recurse), "cas": cas, "dc": dc or None}
        return ApiCall("DELETE", f"/v1/kv/{key}", query, returns="bool")


def _options(dc: str, stale: bool, consistent: bool) -> dict[str, str | None]:
    return {"dc": dc or None, "stale": flag(stale), "consistent": flag(consistent)}


def _read(key: str, query: dict[str, str | None]) -> ApiCall[Any]:
    return ApiCall("GET", f"/v1/kv/{key}", query, accepts=(404,), can_block=True)


def _entry(response: ApiResponse[Any]) -> KVPair | None:
    entries: list[KVPair] = from_json("list[KVPair]", response.json())
    return entries[0] if entries else None


def _text(response: ApiResponse[Any]) -> str | None:
    entry = _entry(response)
    return entry.value.decode(errors="surrogateescape") if entry else None


def _leader(response: ApiResponse[Any]) -> str | None:
    entry = _entry(response)
    return entry.value.decode(errors="surrogateescape") if entry and entry.session else None
