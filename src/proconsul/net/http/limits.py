"""Limits of the HTTP server. Consul has settings for a few of them; the others are our defaults."""

from msgspec import Struct

from proconsul.settings.http import Http
from proconsul.settings.limits import Limits

RESPONSE_BYTES_MAX = 1 << 20
"""How much of another server's response is read by default, head and body together."""


class HttpLimits(Struct, frozen=True):
    """Limits for what a client may send, keep in memory, and delay."""

    header_bytes_max: int = Http().max_header_bytes
    headers_max: int = 200
    body_bytes_max: int = 8 << 20
    spooled_bytes_max: int = 64 << 30
    """For a body in a temporary file, if the disk has enough space."""
    spools_max: int = 2
    """How many such bodies there may be concurrently. More are refused."""
    read_ahead_bytes_max: int = 64 * 1024
    """What a client may send during the response to its last request, before reading stops."""
    received_bytes_max: int = 128 << 20
    """Requests that are unfinished or not answered yet, on all connections together."""
    unsent_bytes_max: int = 256 << 20
    """Responses that clients have not received yet, on all connections together."""
    connections_max: int = 16_384
    connections_per_client_max: int = Limits().http_max_conns_per_client
    """0 or less means no limit."""
    streams_max: int = 250
    """Concurrent requests on one HTTP/2 connection, as in Go."""
    streams_bytes_max: int = 512 << 20
    """The requests of all HTTP/2 connections together, without their bodies. One client may use half."""
    header_timeout_s: float = Http().read_header_timeout_s
    """From the first byte of a request to the end of its headers."""
    body_timeout_s: float = Http().read_timeout_s
    """For a body, or for the next 256 KiB of a body in a temporary file."""
    idle_timeout_s: float = Http().idle_timeout_s
    write_timeout_s: float = Http().write_timeout_s
    """How long a client may take to receive the next 64 KiB of a response beyond the socket's buffer."""
    linger_s: float = 0.5
    """How long a client may continue to send a refused body, so that it can read the reason."""
    half_close_grace_s: float = 5.0
    """How long a request continues after the client has closed its side. The client may still wait for the
    response, as `nc` does, or may be gone."""
