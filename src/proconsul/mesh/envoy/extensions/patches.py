"""Sets and clears the fields of Envoy's resources by their paths, for `builtin/property-override`."""

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from google.protobuf import json_format
from google.protobuf.message import Message

from proconsul.domain.mesh.config_entries.extensions.property_override import (
    OverrideArguments,
    PropertyPatch,
)
from proconsul.mesh.envoy import clusters
from proconsul.util.goquote import go_quote

PATCHED_TYPES: Mapping[str, type[Message]] = {
    "cluster": Cluster,
    "cluster-load-assignment": ClusterLoadAssignment,
    "listener": Listener,
    "route": RouteConfiguration,
}
_PATH_PARTS_MAX = 32
_RESERVED = (
    "name",
    "cluster_name",
    "default_filter_chain",
    "filter_chain_matcher",
    "enable_reuse_port",
)
"""With a patch of these, later updates, such as new intentions, might not take effect."""
_KEEPALIVE = {
    "keepalive_time": clusters.TCP_KEEPIDLE,
    "keepalive_interval": clusters.TCP_KEEPINTVL,
    "keepalive_probes": clusters.TCP_KEEPCNT,
}


def check_patches(arguments: OverrideArguments) -> None:
    """Raises ValueError if a path or a value does not fit Envoy's types."""
    for index, patch in enumerate(arguments.patches):
        empty = PATCHED_TYPES[patch.resource_filter.resource_type]()
        try:
            _patch(empty, patch, lists_all=arguments.debug)
        except ValueError as error:
            raise ValueError(f"Arguments.Patches[{index}]: {error}") from None


def apply_patch(resource: Message, patch: PropertyPatch) -> None:
    """Applies a checked patch to a resource of its type, or to the endpoints inside a cluster."""
    type_ = PATCHED_TYPES[patch.resource_filter.resource_type]
    if isinstance(resource, type_):
        _patch(resource, patch)
    if isinstance(resource, Cluster):
        _yield_to_keepalive(resource)
        if type_ is ClusterLoadAssignment and resource.HasField("load_assignment"):
            _patch(resource.load_assignment, patch)


def _yield_to_keepalive(cluster: Cluster) -> None:
    """Removes our socket options where they would compete with a patched `tcp_keepalive`."""
    keepalive = cluster.upstream_connection_options.tcp_keepalive
    patched = {_KEEPALIVE.get(field.name) for field, _ in keepalive.ListFields()}
    options = cluster.upstream_bind_config.socket_options
    for option in list(options):
        if option.level == clusters.IPPROTO_TCP and option.name in patched:
            options.remove(option)


def _patch(message: Message, patch: PropertyPatch, *, lists_all: bool = False) -> None:
    names = patch.path.lstrip("/").split("/", _PATH_PARTS_MAX)
    if names[0] in _RESERVED:
        raise ValueError(f"{names[0]} cannot be patched, because updates of the proxy depend on it")
    exists = True
    for name in names[:-1]:
        field = _field(message, name, lists_all)
        if field.is_repeated or field.message_type is None:
            raise ValueError(
                f"the Path cannot go on after {name}, which is a list, a map or a scalar"
            )
        exists &= message.HasField(name)
        message = getattr(message, name)
    field = _field(message, names[-1], lists_all)
    if patch.value is not None:
        _set(message, field, patch.value)
    elif exists:  # Clearing a field would create its parents.
        message.ClearField(field.name)


def _field(message: Message, name: str, lists_all: bool = False) -> Any:
    """Returns the descriptor of a field. Raises ValueError."""
    type_name = message.DESCRIPTOR.full_name
    fields = message.DESCRIPTOR.fields_by_name
    if type_name == "google.protobuf.Any":
        raise ValueError("the inside of a typed_config cannot be patched")
    if name not in fields:
        similar = () if lists_all else get_close_matches(name[:64], list(fields))
        choices = ", ".join(similar or fields)
        raise ValueError(f"{type_name} has no field {go_quote(name[:64])}, but it has {choices}")
    return fields[name]


def _set(message: Message, field: Any, value: Any) -> None:
    if field.is_repeated and field.message_type:
        raise ValueError(f"{field.name} is a map or a list of messages, which can only be removed")
    message.ClearField(field.name)
    if field.message_type and isinstance(value, dict):
        inner = getattr(message, field.name)
        inner.SetInParent()
        for name in sorted(value):
            _set(inner, _field(inner, name), value[name])
        return
    if field.is_repeated and not isinstance(value, list):  # Decoders unwrap a list of one item.
        value = [value]
    if field.message_type and not field.message_type.full_name.startswith("google.protobuf."):
        raise ValueError(f"the Value for {field.name} must be a map of its fields")
    try:
        if message.DESCRIPTOR.full_name.startswith("google.protobuf."):
            # JSON has no names for the fields of durations and wrappers.
            is_whole = isinstance(value, float) and value.is_integer()
            setattr(message, field.name, int(value) if is_whole else value)
        else:
            json_format.ParseDict({field.name: value}, message)
    except (json_format.Error, TypeError, ValueError, AttributeError) as error:
        raise ValueError(f"the Value does not fit {field.name}: {str(error)[:200]}") from None
