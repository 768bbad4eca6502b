"""HTTP from a host of a world to its agent, to Envoy's admin interface or to an application.

It sends the calls of `proconsul.client`, but has a transport of its own: it dials inside network namespaces,
opens a new connection for each request, and passes any target and header on. All failures are OSErrors.
"""

import http.client
import json
import socket
from collections.abc import Callable, Mapping
from typing import Any, override
from urllib.parse import urlencode

from proconsul.client import ApiCall, ApiResponse, ConnectionSettings, calls
from proconsul.client.call import required
from proconsul.client.transport.messages import PreparedCall

type SocketFactory = Callable[[float], socket.socket]
"""Opens a connection to the agent, within the given number of seconds."""


class HttpStatusError(OSError):
    """The agent answered, but not with 200."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"HTTP {status}: {text.strip()[:300]}")
        self.status = status


class _Connection(http.client.HTTPConnection):
    def __init__(self, connect: SocketFactory, timeout_s: float) -> None:
        super().__init__("agent", timeout=timeout_s)
        self._open = connect
        self._timeout_s = timeout_s

    @override
    def connect(self) -> None:
        self.sock = self._open(self._timeout_s)


class Api:
    """The HTTP API of one agent."""

    def __init__(self, connect: SocketFactory, timeout_s: float = 10.0, token: str = "") -> None:
        self.connect = connect
        self._timeout_s = timeout_s
        self._headers = {"X-Consul-Token": token} if token else {}

    def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        timeout_s: float | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, dict[str, str], bytes]:
        """Returns status, headers and body. Raises OSError if there is no response."""
        connection = _Connection(self.connect, timeout_s or self._timeout_s)
        try:
            connection.request(method, path, body, {**self._headers, **(headers or {})})
            response = connection.getresponse()
            return response.status, dict(response.getheaders()), response.read()
        except http.client.HTTPException as error:
            raise OSError(f"no answer to {path}: {error!r}") from error
        finally:
            connection.close()

    def get(self, path: str, **params: object) -> Any:
        """Returns the decoded JSON of a GET. Raises HttpStatusError, OSError."""
        return json.loads(self._ok("GET", path, params, None))

    def post(self, path: str, value: object, **params: object) -> bytes:
        """Sends a POST with a JSON body and returns the raw response. Raises HttpStatusError, OSError."""
        return self._ok("POST", path, params, json.dumps(value).encode())

    def put(self, path: str, value: object = None, **params: object) -> bytes:
        """Sends a PUT with a JSON body and returns the raw response. Raises HttpStatusError, OSError."""
        body = b"" if value is None else json.dumps(value).encode()
        return self._ok("PUT", path, params, body)

    def delete(self, path: str) -> None:
        """Sends a DELETE. Raises HttpStatusError, OSError."""
        self._ok("DELETE", path, {}, None)

    def kv_put(self, key: str, value: str, **params: object) -> None:
        """Writes a key. Raises HttpStatusError, OSError."""
        if not self.execute(calls.kv.put(key, value), **params):
            raise OSError(f"the write of {key} was answered with false")

    def kv_get(self, key: str, **params: object) -> str:
        """Returns the value of a key. Raises HttpStatusError (404 if there is no such key), OSError."""
        return self.execute(required(calls.kv.text(key)), **params)

    def execute[T](self, call: ApiCall[T], **params: object) -> T:
        """Returns the result of one of the client's `calls`, with further parameters. Raises OSError."""
        target = PreparedCall(call, ConnectionSettings()).target
        if params:
            target += ("&" if call.query else "?") + urlencode(params)
        body = call.body if isinstance(call.body, bytes | None) else call.body.read()
        status, _, response = self.request(call.method, target, body)
        if status not in (200, *call.accepts):
            raise HttpStatusError(
                status, f"{call.method} {target}: {response.decode(errors='replace')}"
            )
        return ApiResponse(call, status, {}, response).result()

    def _ok(self, method: str, path: str, params: dict[str, object], body: bytes | None) -> bytes:
        query = f"?{urlencode(params)}" if params else ""
        status, _, response = self.request(method, path + query, body)
        if status != 200:
            raise HttpStatusError(
                status, f"{method} {path}{query}: {response.decode(errors='replace')}"
            )
        return response
