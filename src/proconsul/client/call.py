"""A call of the API as a value, and the decorator that makes methods of both clients from one definition."""

import json
from collections.abc import Callable, Coroutine, Mapping
from functools import wraps
from types import MethodType
from typing import IO, TYPE_CHECKING, Any, Concatenate, Self, overload

from proconsul.client.errors import ApiError
from proconsul.client.model import Model, from_json, to_json

if TYPE_CHECKING:
    from proconsul.client.api import ApiGroups
    from proconsul.client.asynchronous import AsyncClient
    from proconsul.client.sync import Client


WAIT_S = 50.0
"""The default wait of a blocking query. It bounds how long a dead connection goes unnoticed, and is below the
timeout of common proxies."""


class ApiCall[T]:
    """A request that has not been sent, and how its response becomes a `T`.

    `calls.kv.get("a")` returns one. Construct it yourself only for an endpoint that has no method.

    Args:
        path: The path, not escaped.
        query: The parameters. None is left out, and a list repeats its parameter.
        returns: The annotation of the JSON in the response, or a function that decodes the response.
        accepts: The statuses besides 200 that are not errors. The JSON of a 404 is null.
        can_block: True if the endpoint supports blocking queries.
    """

    wait_s = 0.0
    """How long the agent may hold the request back."""
    timeout_s: float | None = None
    """Replaces the timeout of the client."""
    timeout_s_max: float | None = None
    """Shortens a longer timeout."""

    def __init__(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        *,
        body: bytes | IO[bytes] | None = None,
        returns: str | Callable[[ApiResponse[Any]], T] = "Any",
        accepts: tuple[int, ...] = (),
        can_block: bool = False,
    ) -> None:
        self.method = method
        self.path = path
        self.query = {name: value for name, value in (query or {}).items() if value is not None}
        self.body = body
        self.returns = returns
        self.accepts = accepts
        self.can_block = can_block

    def after(self, position: int | str, wait_s: float = WAIT_S) -> Self:
        """Returns a blocking query, which waits for a change after this index or content hash.

        With 0 or "", it does not wait. Raises ValueError if the endpoint cannot block.
        """
        if not self.can_block:
            raise ValueError(f"{self.method} {self.path} is not a blocking query: poll it instead")
        if not position:
            return self
        name = "hash" if isinstance(position, str) else "index"
        wait = f"{max(round(wait_s * 1000), 1)}ms"  # 0 would mean five minutes
        return self._replace(query={**self.query, name: position, "wait": wait}, wait_s=wait_s)

    def with_timeout(self, timeout_s: float) -> Self:
        """Returns the same call with its own limit for each operation on the socket."""
        return self._replace(timeout_s=timeout_s)

    def with_timeout_at_most(self, timeout_s: float) -> Self:
        """Returns the same call with this limit, unless the call or the client has a shorter one."""
        return self._replace(timeout_s_max=timeout_s)

    def returning[U](self, returns: str | Callable[[ApiResponse[Any]], U]) -> ApiCall[U]:
        """Returns the same call with another annotation or function for its result."""
        call: ApiCall[Any] = self._replace(returns=returns)
        return call

    def _replace(self, **changes: object) -> Self:
        copy = object.__new__(type(self))
        vars(copy).update(vars(self), **changes)
        return copy


class ApiResponse[T]:
    """The response to a call. The names of `headers` are in lower case."""

    def __init__(
        self, call: ApiCall[T], status: int, headers: Mapping[str, str], body: bytes = b""
    ) -> None:
        self._call = call
        self.status = status
        self.headers = headers
        self.body = body

    @property
    def index(self) -> int:
        """The index from which a blocking query continues, or 0 if there is none."""
        text = self.headers.get("x-consul-index", "")
        return int(text) if text.isdecimal() else 0

    def result(self) -> T:
        """Returns what the method of the client would return. Raises `ApiError`."""
        returns = self._call.returns
        return from_json(returns, self.json()) if isinstance(returns, str) else returns(self)

    def json(self) -> Any:
        """Returns the decoded body, or None for an empty one and for a 404. Raises `ApiError`."""
        try:
            return json.loads(self.body) if self.body and self.status != 404 else None
        except ValueError:
            problem = "the response is not JSON. Is this the address of an agent?"
            raise ApiError(f"{self._call.path}: {problem}", self.status) from None


class ApiGroup[ClientT]:
    """Operations that belong together. Those of `calls`, which cannot execute, return their `ApiCall`."""

    def __init__(self, owner: ApiGroups[ClientT]) -> None:
        self._execute = getattr(owner, "execute", None)


class operation[**P, T]:
    """Turns a method that builds an `ApiCall[T]` into one that sends it with the client of its group."""

    def __init__(self, build: Callable[Concatenate[Any, P], ApiCall[T]]) -> None:
        self._build = build

    @overload
    def __get__(self, group: ApiGroup[Client], _owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(
        self, group: ApiGroup[AsyncClient], _owner: type
    ) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, group: ApiGroup[None], _owner: type) -> Callable[P, ApiCall[T]]: ...
    def __get__(self, group: Any, _owner: type) -> Any:
        @wraps(self._build)
        def method(group: Any, /, *args: P.args, **kwargs: P.kwargs) -> Any:
            call = self._build(group, *args, **kwargs)
            execute = group._execute  # noqa: SLF001 - this is a method of the group
            return call if execute is None else execute(call)

        return method if group is None else MethodType(method, group)


def required[T](call: ApiCall[T | None]) -> ApiCall[T]:
    """Returns the same call, for which a 404 raises `ApiError` instead of giving None."""
    accepts = tuple(status for status in call.accepts if status != 404)
    strict: ApiCall[Any] = call._replace(accepts=accepts)
    return strict


def flag(is_set: object) -> str | None:
    """Returns the value of a parameter of which only the presence counts. Raises TypeError for a string."""
    if isinstance(is_set, str):  # "false" would turn it on
        raise TypeError(f"expected True or False, but got the string {is_set!r}")
    return "" if is_set else None


def json_body(value: object) -> bytes:
    """Encodes models or plain JSON. Bytes are taken as already encoded."""
    return value if isinstance(value, bytes) else json.dumps(to_json(value)).encode()


def object_body(base: Model | Mapping[str, Any] | None, fields: Mapping[str, Any]) -> bytes:
    """Encodes `base`, overridden by the `fields` that are not None."""
    given = {name: value for name, value in fields.items() if value is not None}
    return json_body({**to_json(base or {}), **given})


def raw_body(content: bytes | str | IO[bytes]) -> bytes | IO[bytes]:
    """Returns a body that is not JSON. A string is encoded in UTF-8."""
    if isinstance(content, str):
        return content.encode(errors="surrogateescape")
    if not isinstance(content, bytes) and not hasattr(content, "read"):
        raise TypeError(f"expected bytes or str, but got {type(content).__name__}: encode it first")
    return content


def as_bytes(response: ApiResponse[Any]) -> bytes:
    """Returns the body of a response that is not JSON."""
    return response.body


def as_none(_response: ApiResponse[Any]) -> None:
    """Ignores the body of a response."""
