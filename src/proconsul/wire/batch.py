"""The messages of a batch stream, which is proconsul's own extension of Consul's RPC.

A stream becomes a batch stream by an ordinary `Status.Ping` whose request and response are both `OFFER`.
Consul ignores the unknown field, and responds with an empty struct. After that, each message is its length in
four bytes (big-endian) and a msgpack list of calls or replies. Replies come in any order.
"""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from proconsul.util.errors import WireError

OFFER_METHOD = "Status.Ping"
OFFER = b"\x81\xa5Batch\x01"
CALLS_MAX = 192
"""How many calls may lack their final reply. A server ends the stream of a caller that sends more."""

# Longer requests and responses travel on streams of their own.
REQUEST_BYTES_MAX = 4 << 10
RESPONSE_BYTES_MAX = 32 << 10

FULL_BYTES = 64 << 10
"""A message is sent as soon as its bodies have this size."""
MESSAGE_BYTES_MAX = 2 * FULL_BYTES


class BatchCall(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A call. Without a method, it cancels the earlier call with this number."""

    number: int
    method: Annotated[str, msgspec.Meta(max_length=128)] = ""
    body: Annotated[bytes, msgspec.Meta(max_length=REQUEST_BYTES_MAX)] = b""
    etag: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    """The entity tag of a response that the caller has already."""


class BatchReply(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A reply. Without a body, an error or a stream, it means "not modified"."""

    number: int
    body: bytes = b""
    error: str = ""
    stream_id: int = 0
    """The yamux stream that the server has opened for a long response. A final reply follows after it."""


_encode = msgspec.msgpack.Encoder().encode
_CALLS = msgspec.msgpack.Decoder(list[BatchCall])
_REPLIES = msgspec.msgpack.Decoder(list[BatchReply])


def encode_batch(items: Sequence[BatchCall | BatchReply]) -> bytes:
    """Returns one message."""
    data = _encode(items)
    return len(data).to_bytes(4, "big") + data


class BatchDecoder[T]:
    """Decodes the messages in a stream. `call_decoder` and `reply_decoder` create it."""

    def __init__(self, decoder: msgspec.msgpack.Decoder[list[T]]) -> None:
        self._decode = decoder.decode
        self.rest = b""
        """The beginning of the next message."""

    def feed(self, data: bytes) -> list[T]:
        """Returns the items of all messages that are complete now. Raises `WireError`."""
        data = self.rest + data
        start = 0
        items: list[T] = []
        while len(data) >= start + 4:
            size = int.from_bytes(data[start : start + 4], "big")
            if size > MESSAGE_BYTES_MAX:
                raise WireError(f"batch is larger than {MESSAGE_BYTES_MAX} bytes")
            if (end := start + 4 + size) > len(data):
                break
            try:
                batch = self._decode(data[start + 4 : end])
            except msgspec.MsgspecError as error:
                raise WireError(f"malformed batch: {error}") from error
            items += batch
            if not batch or len(items) > 2 * CALLS_MAX:  # a call has at most two items each way
                raise WireError("batch is empty, or has too many calls")
            start = end
        self.rest = data[start:]
        return items


def call_decoder() -> BatchDecoder[BatchCall]:
    """Returns the decoder for the server's side."""
    return BatchDecoder(_CALLS)


def reply_decoder() -> BatchDecoder[BatchReply]:
    """Returns the decoder for the caller's side."""
    return BatchDecoder(_REPLIES)
