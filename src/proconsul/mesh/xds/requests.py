"""Decodes DeltaDiscoveryRequests, in time and memory that are linear in their size (proto/xds.proto)."""

from __future__ import annotations

from google.protobuf.message import DecodeError

from proconsul.mesh.xds.subscriptions import NAMES_MAX, DeltaRequest
from proconsul.proto import xds_pb2
from proconsul.util.errors import WireError


def decode_request(data: bytes) -> tuple[str, DeltaRequest]:
    """Returns the node's id ("" if the request has none) and the request. Raises `WireError`."""
    try:
        message = xds_pb2.DeltaRequest.FromString(data)
    except DecodeError as error:
        raise WireError(f"malformed discovery request: {error}") from error
    # A subscription by locator asks for the same thing under a newer name.
    added, removed = message.subscribe_locators, message.unsubscribe_locators
    counts = len(message.subscribe) + len(added), len(message.unsubscribe) + len(removed)
    if max(*counts, len(message.versions)) > NAMES_MAX:
        raise WireError(f"more than {NAMES_MAX} names in one discovery request")
    return message.node.name, DeltaRequest(
        message.type_url,
        subscribe=(*message.subscribe, *(locator.name for locator in added)),
        unsubscribe=(*message.unsubscribe, *(locator.name for locator in removed)),
        initial_versions={entry.name: entry.version for entry in message.versions},
        nonce=message.nonce,
        error=message.error.message if message.HasField("error") else None,
    )
