"""Decodes DeltaDiscoveryRequests, in time and memory that are linear in their size (proto/xds.proto)."""

from typing import NamedTuple

from google.protobuf.message import DecodeError

from proconsul.mesh.xds.subscriptions import NAMES_MAX, DeltaRequest
from proconsul.proto import xds_pb2
from proconsul.util.closed_upstreams import NODE_KEY
from proconsul.util.defaults import SPLICER_KEY
from proconsul.util.errors import WireError

NAME_CHARS_MAX = 4096
METADATA_MAX = 256
"""How many entries of a node's metadata are searched for its name."""


class EnvoyTraits(NamedTuple):
    """What an Envoy reports about itself."""

    version: tuple[int, ...] = ()
    """Major, minor and patch, or nothing if it is unknown."""
    splicer_directory: str = ""
    """The agent never opens it, and only names it in the resources of this Envoy."""
    is_running: bool = False
    """True if it has resources from an earlier stream."""
    guarded_instance: str = ""
    """The instance whose upstreams must stay closed while the machine's firewall does not guard them."""


class ProxyId(NamedTuple):
    """The name by which an Envoy asks for its configuration. Only its first request needs one."""

    service_id: str = ""
    node: str = ""
    """The node in the catalog. It is empty for a proxy of the agent that gets the request."""
    envoy: EnvoyTraits = EnvoyTraits()


def decode_request(data: bytes) -> tuple[ProxyId, DeltaRequest]:
    """Returns the sender and its request. Raises `WireError`."""
    try:
        message = xds_pb2.DeltaRequest.FromString(data)
    except DecodeError as error:
        raise WireError(f"malformed discovery request: {error}") from error
    # A subscription by locator asks for the same thing under a newer name.
    added = message.subscribe_locators
    removed = message.unsubscribe_locators
    counts = len(message.subscribe) + len(added), len(message.unsubscribe) + len(removed)
    if max(*counts, len(message.versions)) > NAMES_MAX:
        raise WireError(f"more than {NAMES_MAX} names in one discovery request")
    metadata = message.node.metadata.entries[:METADATA_MAX]
    node = next((row.value.string_value for row in metadata if row.key == "node_name"), "")
    splicer = next((row.value.string_value for row in metadata if row.key == SPLICER_KEY), "")
    guarded = next((row.value.string_value for row in metadata if row.key == NODE_KEY), "")
    if len(splicer) > NAME_CHARS_MAX:
        raise WireError(f"the directory of a splicer exceeds {NAME_CHARS_MAX} characters")
    if max(len(node), len(message.node.id), len(guarded)) > NAME_CHARS_MAX:
        raise WireError(f"the ID or the node name of a proxy exceeds {NAME_CHARS_MAX} characters")
    numbers = message.node.build.version
    version = (numbers.major, numbers.minor, numbers.patch) if numbers.major else ()
    envoy = EnvoyTraits(
        version, splicer, is_running=bool(message.versions), guarded_instance=guarded
    )
    return ProxyId(message.node.id, node, envoy), DeltaRequest(
        message.type_url,
        subscribe=(*message.subscribe, *(locator.name for locator in added)),
        unsubscribe=(*message.unsubscribe, *(locator.name for locator in removed)),
        initial_versions={entry.name: entry.version for entry in message.versions},
        nonce=message.nonce,
        error=message.error.message if message.HasField("error") else None,
    )
