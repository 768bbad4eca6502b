"""The interface through which all code above RPC makes calls, on servers and clients alike."""

from typing import Any, Protocol, cast

from msgspec.structs import replace

from proconsul.rpc.table import Method


class RpcCaller(Protocol):
    """A server runs or forwards the call. A client agent sends it to one of its servers."""

    async def __call__[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT, /
    ) -> ResponseT:
        """Returns the response. Raises `ProconsulError`.

        The text of a remote error stays unchanged, because clients compare it.
        """
        ...


def with_options[RequestT](request: RequestT, **options: object) -> RequestT:
    """Returns a copy of any request with other options. Raises `TypeError` if it lacks such a field."""
    return cast("RequestT", replace(cast("Any", request), **options))
