"""Notices that a caller such as SSH has reached a sidecar that takes only HTTP. There is no I/O here.

Such a sidecar responds with an error in HTTP, or closes, or waits for a request. The caller's own program can
explain none of these, so `connect dial` looks the protocol up. It does so only if the first bytes suggest it.
"""

import re

from proconsul.domain.federation.remedies import command_word
from proconsul.util.quoting import quoted_name

OPENING_BYTES_MAX = 4096
_REQUEST = re.compile(rb"(\r\n)*[!-~]+ [^ \r\n]+( HTTP/|\Z)")
"""A request line, or the beginning of a long one. The preface of HTTP/2 has the same form."""
_RESPONSE = re.compile(rb"HTTP/1\.|\0\0.[\x04\x07]\0\0\0\0\0", re.DOTALL)
"""A status line, or a SETTINGS or GOAWAY frame of HTTP/2."""


class CallerOpening:
    """The first bytes that the caller has sent."""

    def __init__(self) -> None:
        self._data = b""

    def note(self, data: bytes) -> None:
        """Adds the next bytes, as far as they belong to the opening."""
        self._data += data[: OPENING_BYTES_MAX - len(self._data)]

    @property
    def is_http(self) -> bool:
        return bool(_REQUEST.match(self._data))

    @property
    def is_other_protocol(self) -> bool:
        """False for HTTP, and also for a caller that has sent nothing."""
        return bool(self._data) and not self.is_http


def is_http_response(data: bytes) -> bool:
    """Returns True if a service's first bytes are those of HTTP/1 or HTTP/2."""
    return bool(_RESPONSE.match(data))


def describe_mismatch(service: str, protocol: str) -> str:
    """Returns the cause and the remedy."""
    return (
        f"its sidecar has the protocol {quoted_name(protocol)}, but the caller has sent no HTTP request."
        ' If the service does not speak HTTP, set Protocol = "tcp" in its service-defaults with'
        f" `proconsul config write`, or run `proconsul services add {command_word(service)} -protocol tcp`"
        " on its machine."
    )
