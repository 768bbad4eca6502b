"""Decodes DeltaDiscoveryRequests, in time and memory that are linear in their size.

Envoy's own message type does not guarantee that: protobuf needs 3 s for a map of 3.5 MB, and the description
of a node may contain more maps. The type here has the same encoding, but only the fields that we read, and a
list of entries instead of the map (https://protobuf.dev/programming-guides/proto3/#backwards).
"""

from __future__ import annotations

from functools import cache
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessages

from proconsul.mesh.xds.subscriptions import NAMES_MAX, DeltaRequest
from proconsul.util.errors import WireError

_SCHEMA = {
    "Named": {1: "optional string name"},
    "Version": {1: "optional string name", 2: "optional string version"},
    "Status": {2: "optional string message"},
    "Request": {
        1: "optional Named node",
        2: "optional string type_url",
        3: "repeated string subscribe",
        4: "repeated string unsubscribe",
        5: "repeated Version versions",
        6: "optional string nonce",
        7: "optional Status error",
        8: "repeated Named subscribe_locators",
        9: "repeated Named unsubscribe_locators",
    },
}
"""The numbers are those of `envoy/service/discovery/v3/discovery.proto`."""


def decode_request(data: bytes) -> tuple[str, DeltaRequest]:
    """Returns the node's id ("" if the request has none) and the request. Raises `WireError`."""
    try:
        message = _request_type().FromString(data)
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


@cache
def _request_type() -> Any:
    file: Any = FileDescriptorProto(name="request.proto", syntax="proto3")
    for type_name, fields in _SCHEMA.items():
        message = file.message_type.add(name=type_name)
        for number, declaration in fields.items():
            label, kind, name = declaration.split()
            typed = {"type": "TYPE_STRING"} if kind == "string" else {"type_name": kind}
            message.field.add(name=name, number=number, label=f"LABEL_{label.upper()}", **typed)
    return GetMessages([file])["Request"]
