"""Go's `time.Time` in Consul's messages and JSON.

In msgpack, a `time.Time` is the 15 bytes of `Time.MarshalBinary`, written as raw (version 1: big-endian
seconds since year 1, nanoseconds, and the zone offset in minutes, with -1 for UTC). Here it is an integer
with the nanoseconds since the Unix epoch, and Go's zero time is `ZERO_TIME_NS`. Durations are also
nanoseconds; `util.goduration` has their text.
"""

import struct
from datetime import UTC, datetime, timedelta

lazy import msgspec

from proconsul.util.errors import WireError

_NS = 1_000_000_000
_UNIX_TO_YEAR_1_S = 62_135_596_800
ZERO_TIME_NS = -_UNIX_TO_YEAR_1_S * _NS
"""Go's zero `time.Time`: 0001-01-01T00:00:00Z."""

_TIME = struct.Struct(">Bqih")
_VERSION = 1
_UTC_OFFSET = -1
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NAIVE_EPOCH = _EPOCH.replace(tzinfo=None)


def encode_time(unix_ns: int) -> bytes:
    """Returns the 15 bytes of Go's `MarshalBinary` for a UTC time."""
    seconds, ns = divmod(unix_ns, _NS)
    return _TIME.pack(_VERSION, seconds + _UNIX_TO_YEAR_1_S, ns, _UTC_OFFSET)


def is_time(data: bytes) -> bool:
    """Returns True if Go decodes these bytes as a time, and encodes that time to the same bytes."""
    return len(data) == _TIME.size and data[0] == _VERSION and 0 <= _TIME.unpack(data)[2] < _NS


def decode_time(data: bytes | memoryview) -> int:
    """Returns nanoseconds since the Unix epoch. The zone is ignored, since it does not change the instant.

    Empty input (a missing field) is the zero time. Raises `WireError` if other input is not in Go's version
    1.
    """
    if not data:
        return ZERO_TIME_NS
    if len(data) != _TIME.size or data[0] != _VERSION:
        raise WireError(f"not a Go time: {len(data)} bytes")
    _, seconds, ns, _ = _TIME.unpack(data)
    unix_ns: int = (seconds - _UNIX_TO_YEAR_1_S) * _NS + ns
    return unix_ns


def format_time(unix_ns: int) -> str:
    """Returns RFC 3339 with as many decimal places as necessary, like Go's JSON for a UTC time."""
    seconds, ns = divmod(unix_ns, _NS)
    try:
        # This is `isoformat`, but several times faster.
        whole: str = msgspec.to_builtins(_NAIVE_EPOCH + timedelta(0, seconds))
    except OverflowError as error:
        raise WireError("time outside of years 1 to 9999") from error
    return f"{whole}.{ns:09d}".rstrip("0") + "Z" if ns else f"{whole}Z"


def parse_time(text: str) -> int:
    """Parses the result of `format_time`. Accepts any zone offset. Raises `WireError`."""
    body, dot, rest = text.partition(".")
    digits = ""
    if dot:
        digits = rest[: len(rest) - len(rest.lstrip("0123456789"))]
        body += rest[len(digits) :]
    if len(digits) > 9 or (dot and not digits):
        raise WireError(f"not an RFC 3339 time: {text[:40]!r}")
    try:
        moment = datetime.fromisoformat(body)
    except ValueError as error:
        raise WireError(f"not an RFC 3339 time: {text[:40]!r}") from error
    if moment.tzinfo is None:
        raise WireError(f"RFC 3339 time without zone: {text[:40]!r}")
    delta = moment - _EPOCH
    return (delta.days * 86_400 + delta.seconds) * _NS + int(digits.ljust(9, "0") or 0)
