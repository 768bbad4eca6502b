"""Decodes DeltaDiscoveryRequests in steps.

Protobuf decodes a message in one call that nothing can interrupt, and its maps take more than linear time.
3.5 MB of versions held up the agent for 3 s, before it knew who had sent them. But a message that is cut
between two fields is two valid messages, and together they have the same fields.
"""

from __future__ import annotations

from collections.abc import Iterator

from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf.message import DecodeError

from proconsul.interfaces.xds.subscriptions import NAMES_MAX, Request
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps
from proconsul.wire.varint import read_varint

PIECE_BYTES = 8 * 1024
FIELD_BYTES_MAX = 256 * 1024
"""Limit for one field. The largest is Envoy's description of itself, with hundreds of extensions."""
_VARINT, _BYTES = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}


def request_steps(data: bytes) -> Steps[tuple[str, Request]]:
    """Returns the node's id ("" if the request has none) and the request. Raises `WireError`."""
    node_id = type_url = nonce = ""
    error: str | None = None
    subscribe: list[str] = []
    unsubscribe: list[str] = []
    versions: dict[str, str] = {}
    for piece in _pieces(data):
        try:
            message = discovery_pb2.DeltaDiscoveryRequest.FromString(piece)
        except DecodeError as problem:
            raise WireError(f"malformed discovery request: {problem}") from problem
        node_id = message.node.id or node_id
        type_url = message.type_url or type_url
        nonce = message.response_nonce or nonce
        if message.HasField("error_detail"):
            error = message.error_detail.message
        subscribe += message.resource_names_subscribe
        # A subscription by locator asks for the same thing under a newer name.
        subscribe += [locator.name for locator in message.resource_locators_subscribe]
        unsubscribe += message.resource_names_unsubscribe
        unsubscribe += [locator.name for locator in message.resource_locators_unsubscribe]
        versions.update(message.initial_resource_versions)
        if max(len(subscribe), len(unsubscribe), len(versions)) > NAMES_MAX:
            raise WireError(f"more than {NAMES_MAX} names in one discovery request")
        yield
    return node_id, Request(type_url, tuple(subscribe), tuple(unsubscribe), versions, nonce, error)


def _pieces(data: bytes) -> Iterator[bytes]:
    """Cuts the message between fields."""
    at = begin = 0
    try:
        while at < len(data):
            tag, start = read_varint(data, at)
            kind = tag & 7
            if kind == _BYTES:
                size, start = read_varint(data, start)
                if size > FIELD_BYTES_MAX:
                    raise WireError(f"a field of {size} bytes in a discovery request")
                end = start + size
            elif kind == _VARINT:
                _, end = read_varint(data, start)
            elif kind in _FIXED_BYTES:
                end = start + _FIXED_BYTES[kind]
            else:
                raise WireError("malformed discovery request: unknown kind of field")
            if end - begin > PIECE_BYTES and at > begin:
                yield data[begin:at]
                begin = at
            at = end
    except IndexError:
        raise WireError("malformed discovery request: truncated") from None
    except OverflowError:
        raise WireError("malformed discovery request: number too long") from None
    yield data[begin:]
