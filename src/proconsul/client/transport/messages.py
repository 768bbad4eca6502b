"""Turns a call into an HTTP request, and a failure into an `ApiError`. Both transports use it."""

import base64
import os
import re
import socket
import ssl
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, urlencode

from proconsul.client import errors
from proconsul.client.call import ApiCall, ApiResponse
from proconsul.client.settings import ConnectionSettings
from proconsul.util.command_errors import os_reason
from proconsul.util.defaults import CONFIG_DIRECTORY
from proconsul.util.errors import ConfigError
from proconsul.util.gourl import parse_url, proxy_for
lazy from proconsul.domain.error_decoder import decode_error
lazy from proconsul.net import trust

CHUNK_BYTES = 256 * 1024
_WAIT_JITTER = 1 / 16
"""An agent prolongs the wait of a blocking query by up to this share."""
_CONNECTING = "Error connecting to Consul agent"


class PreparedCall:
    """A call with everything that the settings and the environment add. Raises `SettingsError`."""

    def __init__(
        self, call: ApiCall[Any], settings: ConnectionSettings, *, is_endless: bool = False
    ) -> None:
        self.call = call
        self.settings = settings
        target = _target(call, settings)
        is_unix = settings.scheme == "unix"
        self._shown_url = f"{'https' if settings.uses_tls else 'http'}://{settings.address}{target}"
        try:
            self.url = parse_url(f"http://localhost{target}" if is_unix else self._shown_url)
            self.proxy = proxy_for(self.url, os.environ)
        except ValueError as error:
            raise errors.SettingsError(f"{_CONNECTING}: {error}") from None
        self.server_name = (settings.tls_server_name or self.url.host).removesuffix(".")
        self.target = self.url.target
        self.headers = {"Host": self.url.authority, **_headers(call, settings)}
        self.tunnel_headers: dict[str, str] | None = None
        """The headers of the CONNECT request, if a proxy has to open a tunnel."""
        if self.proxy:
            self._address_proxy(self.proxy.authorization)
        limits = (call.timeout_s or settings.timeout_s, call.timeout_s_max)
        self.timeout_s = min((limit for limit in limits if limit is not None), default=None)
        self.read_timeout_s = None
        if self.timeout_s is not None and not is_endless:
            self.read_timeout_s = self.timeout_s + call.wait_s * (1 + _WAIT_JITTER)

    def _address_proxy(self, authorization: str) -> None:
        credentials = {"Proxy-Authorization": authorization} if authorization else {}
        if self.url.scheme == "https":
            self.tunnel_headers = credentials
        else:
            self.headers |= credentials
            self.target = self.url.absolute

    @property
    def is_repeatable(self) -> bool:
        """True if the call may be sent again when a reused connection turns out to be closed."""
        return self.call.method == "GET"

    def chunks(self) -> Iterator[bytes]:
        """Yields the body. A file is not read into memory."""
        if isinstance(body := self.call.body, bytes):
            yield body
        elif body is not None:
            while chunk := body.read(CHUNK_BYTES):
                yield chunk

    def check_listener(self, connected: socket.socket | None = None) -> None:
        """Raises `AgentAbsentError` if another user than the expected one would get the token."""
        settings = self.settings
        if not settings.has_expected_listener(connected):
            raise errors.AgentAbsentError(
                f"the agent does not listen at {settings.address} as the user"
                f" {settings.listening_user}, so no token was sent. See `proconsul status`"
            )

    def check_status(self, response: ApiResponse[Any]) -> None:
        """Raises `ApiError` unless the call accepts the status of this complete response."""
        status = response.status
        # A 429 or 503 may be a report about health, but also the plain refusal of a busy agent.
        has_result = status == 404 or response.body[:1] in {b"", b"{", b"["}
        if status == 200 or (status in self.call.accepts and has_result):
            return
        body = response.body.decode("utf-8", "replace")
        error = decode_error(body, errors.ApiError)
        text = f"Unexpected response code: {status} ({body})"
        if status == 403 and not self.settings.token and os.path.isdir(CONFIG_DIRECTORY):
            text += f"\n{errors.TOKEN_MISSING}"
        errors.ApiError.__init__(error, text, status=status, index=response.index, body=body)
        raise error

    def failure(self, error: Exception) -> errors.ApiError:
        """Returns the `ApiError` for an error of the socket, of TLS or of the HTTP parser."""
        request = f'{self.call.method.title()} "{self._shown_url}"'
        if not isinstance(error, OSError):
            return errors.NoResponseError(f"{request}: {error!r}")
        if isinstance(error, ConnectionRefusedError | FileNotFoundError):
            network = "unix" if self.settings.scheme == "unix" else "tcp"
            reason = f"connect: {os.strerror(error.errno).lower()}" if error.errno else error
            return errors.AgentAbsentError(
                f"{request}: dial {network} {self.settings.address}: {reason}"
            )
        reason = os_reason(error) if error.strerror else str(error)
        if isinstance(error, ssl.SSLCertVerificationError):
            return errors.SettingsError(f"{request}: {reason}")
        fallback = "timed out" if isinstance(error, TimeoutError) else "EOF"
        return errors.NoResponseError(f"{request}: {reason or fallback}")


def tls_context(settings: ConnectionSettings) -> ssl.SSLContext:
    """Reads the files for a new connection, so that rotated ones are used. Raises `SettingsError`."""
    try:
        names = ("-ca-file", "-ca-path")
        authorities = trust.read_authorities(settings.ca_file, settings.ca_path, names)
        context = trust.client_context(authorities or None, verify=settings.verify)
        if settings.client_cert:
            files = settings.client_cert, settings.client_key or settings.client_cert
            trust.load_pair(context, *trust.read_pair(*files, ("-client-cert", "-client-key")))
    except ConfigError as error:
        raise errors.SettingsError(f"{_CONNECTING}: {error}") from error
    return context


def _target(call: ApiCall[Any], settings: ConnectionSettings) -> str:
    query = {
        name: str(value).lower() if isinstance(value, bool) else value
        for name, value in call.query.items()
    }
    if settings.datacenter:
        query.setdefault("dc", settings.datacenter)
    if settings.namespace not in {"", "default"}:
        query.setdefault("ns", settings.namespace)
    if settings.stale and call.method == "GET" and "consistent" not in query:
        query.setdefault("stale", "")
    path = quote(call.path, safe="/-_.~!$&'()*+,;=:@", errors="surrogateescape")
    # Only if escaped, these remain part of a name or key. Otherwise ".." would lead to another endpoint.
    path = path.replace("/.", "/%2E").replace("//", "/%2F")
    encoded = urlencode(sorted(query.items()), doseq=True, errors="surrogateescape")
    return f"{path}?{encoded}" if encoded else path


def _headers(call: ApiCall[Any], settings: ConnectionSettings) -> dict[str, str]:
    headers = {"Accept-Encoding": "identity"}
    if re.search(r"[^\t -~\x80-\xff]", settings.token):
        raise errors.SettingsError(
            "The token has a character that HTTP does not allow: check its source"
        )
    if settings.token:
        headers["X-Consul-Token"] = settings.token.strip(" \t")
    if settings.basic_auth:
        encoded = base64.b64encode(settings.basic_auth.encode()).decode()
        headers["Authorization"] = f"Basic {encoded}"
    body = call.body
    if isinstance(body, bytes) or (body is None and call.method in {"PUT", "POST"}):
        headers["Content-Length"] = str(len(body or b""))
    elif body is not None and body.seekable():
        start = body.tell()
        headers["Content-Length"] = str(body.seek(0, os.SEEK_END) - start)
        body.seek(start)
    elif body is not None:
        headers["Transfer-Encoding"] = "chunked"
    return headers
