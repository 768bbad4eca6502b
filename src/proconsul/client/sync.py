"""A small HTTP client for the agent's API, with only the standard library and without keep-alive.

Its environment variables and flags are those of Consul's `api` package.
"""

from __future__ import annotations

import http.client
import io
import json
import os
import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import IO, TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from proconsul.client.errors import TOKEN_MISSING, AgentAbsentError, ApiError
from proconsul.client.settings import ConnectionSettings
from proconsul.util import socket_paths
from proconsul.util.command_errors import error_prefix, os_reason
from proconsul.util.defaults import CONFIG_DIRECTORY
from proconsul.util.errors import ConfigError
from proconsul.util.gourl import parse_url, proxy_for

if TYPE_CHECKING:
    import ssl

Query = Mapping[str, Any]
"""URL parameters. A list gives the same parameter several times."""

_READ_BYTES = 256 * 1024


class Client:
    """Sends requests to the agent. Errors have the texts of Consul's own client."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self.settings = settings

    def get(self, path: str, query: Query | None = None) -> Any:
        """Returns the decoded JSON of a GET. Raises ApiError unless the status is 200."""
        return json.loads(self._request("GET", path, self._read_query(query)) or b"null")

    def get_or_none(self, path: str, query: Query | None = None) -> Any:
        """Does the same as `get`, but returns None if the agent answers 404."""
        return self.get_indexed(path, query)[0]

    def put(self, path: str, body: bytes = b"", query: Query | None = None) -> bytes:
        """Sends a PUT and returns the raw answer."""
        return self._request("PUT", path, self._write_query(query), body)

    def put_json(self, path: str, value: Any, query: Query | None = None) -> bytes:
        """Sends a PUT with a JSON body and returns the raw answer."""
        return self.put(path, json.dumps(value).encode(), query)

    def get_indexed(self, path: str, query: Query | None = None) -> tuple[Any, int]:
        """Returns the decoded JSON of a GET, or None for 404, and the response's index."""
        data = io.BytesIO()
        try:
            headers = self._transfer("GET", path, self._read_query(query), None, data)
        except ApiError as error:
            if error.status != 404:
                raise
            return None, error.index
        return json.loads(data.getvalue() or b"null"), int(headers.get("x-consul-index", 0))

    def lines(self, path: str, query: Query | None = None) -> Iterator[str]:
        """Yields the lines of a GET as they arrive, until the agent ends the response."""
        target = self._target(path, self._read_query(query))
        try:
            with self._exchange("GET", target, None) as response:
                while line := response.readline():
                    yield line.decode("utf-8", "replace").rstrip("\r\n")
        except http.client.HTTPException:
            return  # the connection ended within a line
        except OSError as error:
            raise self._failure("GET", target, error) from None

    def post(self, path: str, body: bytes = b"", query: Query | None = None) -> bytes:
        """Sends a POST and returns the raw answer."""
        return self._request("POST", path, self._write_query(query), body)

    def delete(self, path: str, query: Query | None = None, body: bytes | None = None) -> bytes:
        """Sends a DELETE and returns the raw answer."""
        return self._request("DELETE", path, self._write_query(query), body)

    def node_name(self) -> str:
        """Returns the name of the agent's node. Raises `CommandError` with Consul's text."""
        with error_prefix("Error querying Consul agent"):
            return str(self.get("/v1/agent/self")["Config"]["NodeName"])

    def download(self, path: str, out: IO[bytes], query: Query | None = None) -> Mapping[str, str]:
        """Writes the response of a GET to a file. Returns the headers by lower-case name."""
        return self._transfer("GET", path, self._read_query(query), None, out)

    def upload(self, path: str, body: IO[bytes], query: Query | None = None) -> None:
        """Sends a file with a PUT."""
        self._transfer("PUT", path, self._write_query(query), body, None)

    def _write_query(self, query: Query | None) -> dict[str, Any]:
        merged = dict(query or {})
        if self.settings.datacenter:
            merged["dc"] = self.settings.datacenter
        if self.settings.namespace not in {"", "default"}:
            merged["ns"] = self.settings.namespace
        return merged

    def _read_query(self, query: Query | None) -> dict[str, Any]:
        merged = self._write_query(query)
        if self.settings.stale:
            merged["stale"] = ""
        return merged

    @contextmanager
    def _exchange(
        self, method: str, target: str, body: bytes | IO[bytes] | None
    ) -> Iterator[http.client.HTTPResponse]:
        """Sends a request, and yields the response. Raises `ApiError` unless its status is 200."""
        is_unix = self.settings.scheme == "unix"
        with error_prefix("Error connecting to Consul agent", ValueError):
            url = parse_url(f"http://localhost{target}" if is_unix else self._url(target))
            proxy = proxy_for(url, os.environ)
        headers = {"Host": url.authority, **self._headers()}
        target = url.target
        if body is not None and not isinstance(body, bytes):
            headers["Content-Length"] = str(os.fstat(body.fileno()).st_size)
        peer = proxy or url
        with closing(
            http.client.HTTPConnection(peer.host, peer.port, self.settings.timeout_s)
        ) as connection:
            if proxy is not None:
                credentials = (
                    {"Proxy-Authorization": proxy.authorization} if proxy.authorization else {}
                )
                if url.scheme == "https":
                    connection.set_tunnel(url.host, url.port, credentials)
                else:
                    headers = headers | credentials
                    target = url.absolute
            self._check_listener()
            self._connect(connection, url.host)
            self._check_listener(connection.sock)  # the agent may have stopped in between
            # An agent may refuse a body before it is complete. The reason is in the response.
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.request(method, target, body=body, headers=headers)
            yield _checked(connection.getresponse(), has_token=bool(self.settings.token))

    def _check_listener(self, connected: socket.socket | None = None) -> None:
        settings = self.settings
        if not settings.has_expected_listener(connected):
            raise AgentAbsentError(
                f"the agent does not listen at {settings.address} as the user"
                f" {settings.listening_user}, so no token was sent. See `proconsul status`"
            )

    def _connect(self, connection: http.client.HTTPConnection, host: str) -> None:
        """Opens the socket. `http.client` cannot verify another name than the one that it dials."""
        s = self.settings
        if s.scheme == "unix":
            connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            connection.sock.settimeout(s.timeout_s)
            connection.sock.connect(socket_paths.shorten(s.address))
            return
        with error_prefix("Error connecting to Consul agent", ConfigError):
            context = self._tls_context() if s.scheme == "https" else None
        connection.connect()
        if context is not None:
            name = (s.tls_server_name or host).removesuffix(".")
            connection.sock = context.wrap_socket(connection.sock, server_hostname=name)

    def _tls_context(self) -> ssl.SSLContext:
        from proconsul.net import trust

        s = self.settings
        authorities = trust.read_authorities(s.ca_file, s.ca_path, ("-ca-file", "-ca-path"))
        context = trust.client_context(authorities or None, verify=s.verify)
        if s.client_cert:
            files = s.client_cert, s.client_key or s.client_cert
            trust.load_pair(context, *trust.read_pair(*files, ("-client-cert", "-client-key")))
        return context

    def _headers(self) -> dict[str, str]:
        headers = {"Accept-Encoding": "identity"}
        if re.search(r"[^\t -~\x80-\xff]", self.settings.token):
            raise ApiError("The token has a character that HTTP does not allow: check its source")
        if self.settings.token:
            headers["X-Consul-Token"] = self.settings.token
        if self.settings.basic_auth:
            import base64

            encoded = base64.b64encode(self.settings.basic_auth.encode()).decode()
            headers["Authorization"] = f"Basic {encoded}"
        return headers

    def _request(
        self, method: str, path: str, query: dict[str, Any], body: bytes | None = None
    ) -> bytes:
        data = io.BytesIO()
        self._transfer(method, path, query, body, data)
        return data.getvalue()

    def _transfer(
        self,
        method: str,
        path: str,
        query: dict[str, Any],
        body: bytes | IO[bytes] | None,
        out: IO[bytes] | None,
    ) -> dict[str, str]:
        """Sends a request and writes the response's body to `out`. Returns the headers."""
        target = self._target(path, query)
        try:
            with self._exchange(method, target, body) as response:
                while data := response.read(_READ_BYTES):
                    if out is not None:
                        out.write(data)
        except http.client.HTTPException as error:
            raise ApiError(f'{method.title()} "{self._url(target)}": {error!r}') from None
        except OSError as error:
            raise self._failure(method, target, error) from None
        return {name.lower(): value for name, value in response.getheaders()}

    @staticmethod
    def _target(path: str, query: dict[str, Any]) -> str:
        target = quote(path, safe="/-_.~!$&'()*+,;=:@", errors="surrogateescape")
        # Unescaped, a name like ".." would lead to another endpoint.
        target = re.sub(r"/\.(?=\.?(/|$))", "/%2E", target)
        # Only if escaped, these remain part of a name or key. Otherwise agents remove them from the path.
        target = target.replace("//", "/%2F").replace("/.", "/%2E")
        encoded = urlencode(sorted(query.items()), doseq=True, errors="surrogateescape")
        return f"{target}?{encoded}" if query else target

    def _url(self, target: str) -> str:
        scheme = "http" if self.settings.scheme == "unix" else self.settings.scheme
        return f"{scheme}://{self.settings.address}{target}"

    def _failure(self, method: str, target: str, error: OSError) -> ApiError:
        request = f'{method.title()} "{self._url(target)}"'
        reason = os_reason(error)
        if isinstance(error, ConnectionRefusedError | FileNotFoundError):
            network = "unix" if self.settings.scheme == "unix" else "tcp"
            call = "connect: " if error.strerror else ""
            return AgentAbsentError(
                f"{request}: dial {network} {self.settings.address}: {call}{reason}"
            )
        return ApiError(f"{request}: {reason if error.strerror else error}")


def _checked(response: http.client.HTTPResponse, *, has_token: bool) -> http.client.HTTPResponse:
    """Returns the response if its status is 200. Raises `ApiError` with its text."""
    if response.status == 200:
        return response
    from proconsul.domain.error_decoder import decode_error

    body = response.read().decode("utf-8", "replace")
    status = response.status
    index = int(response.getheader("X-Consul-Index") or 0)
    error = decode_error(body, ApiError)
    text = f"Unexpected response code: {status} ({body})"
    if status == 403 and not has_token and os.path.isdir(CONFIG_DIRECTORY):
        text += f"\n{TOKEN_MISSING}"
    ApiError.__init__(error, text, status, index, body)
    raise error
