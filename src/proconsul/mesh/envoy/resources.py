"""The resources that a proxy's Envoy gets: named, typed, serialised and hashed.

A kind of proxy gives a `ResourceSet`, and the xDS server sends any such set. This module also has the
table that says in which order the types of a set are sent.

The serialised form is deterministic, so equal configurations have equal versions in every process. An
Envoy that reconnects is therefore sent nothing that it has already. The idea is that of go-control-plane's
`pkg/cache/v3/snapshot.go`.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import replace
from dataclasses import dataclass, field
from typing import Protocol

from envoy.config.core.v3.config_source_pb2 import ConfigSource
from google.protobuf import any_pb2
from google.protobuf.message import Message

TYPE_PREFIX = "type.googleapis.com/"
RESOURCE_BYTES_MAX = 4 << 20
"""The limit for the rules, filter chains or routes of a resource. They can grow with the square of the config
entries, and every proxy holds a copy."""
_VERSION_BYTES = 12
CLUSTER = TYPE_PREFIX + "envoy.config.cluster.v3.Cluster"
ENDPOINT = TYPE_PREFIX + "envoy.config.endpoint.v3.ClusterLoadAssignment"
SECRET = TYPE_PREFIX + "envoy.extensions.transport_sockets.tls.v3.Secret"
LISTENER = TYPE_PREFIX + "envoy.config.listener.v3.Listener"
ROUTE = TYPE_PREFIX + "envoy.config.route.v3.RouteConfiguration"
FILTER = TYPE_PREFIX + "envoy.config.core.v3.TypedExtensionConfig"

# Make before break, after "eventual consistency considerations" in Envoy's description of xDS: Envoy gets
# a destination before anything leads there, and loses it when nothing leads there any more.
DESTINATIONS = (CLUSTER, ENDPOINT, SECRET)
ENTRANCES = (LISTENER, FILTER, ROUTE)
SENDING_ORDER = DESTINATIONS + ENTRANCES
"""New and changed resources are sent in this order. Removals are sent the other way round."""

ROOTS = frozenset({CLUSTER, LISTENER})
"""Envoy asks for all resources of these types. It asks for all others by name, when a cluster or a
listener refers to them, and drops them together with the last reference."""

RENEWAL_PREFIX = "renewal~"
"""Envoy is also told of the removal of a filter with such a name, since it then uses the filter's default."""

FROM_AGENT = ConfigSource(ads={}, resource_api_version="V3")
"""Tells Envoy to ask for a resource on the stream that it has already."""


@dataclass(frozen=True, slots=True)
class XdsResource:
    """One resource: `body` is the serialised message, `version` a hash of it."""

    type_url: str
    name: str
    version: str
    body: bytes
    fallback: XdsResource | None = None
    """The resource without its optional parts, or closed. It is sent instead if Envoy refuses this one."""
    problems: tuple[str, ...] = ()
    """What this variant leaves out, and why."""

    @classmethod
    def of(cls, name: str, message: Message) -> XdsResource:
        """Serialises a protobuf message."""
        body = encode(message)
        type_url = TYPE_PREFIX + message.DESCRIPTOR.full_name
        return cls(type_url, name, digest_of(body, _VERSION_BYTES), body)

    def with_body(self, body: bytes) -> XdsResource:
        """Returns the resource with another serialised message."""
        return replace(self, version=digest_of(body, _VERSION_BYTES), body=body)


@dataclass(frozen=True, slots=True)
class ResourceSet:
    """All resources of one proxy at one moment."""

    by_type: Mapping[str, Mapping[str, XdsResource]] = field(default_factory=dict)
    """Type URL -> name -> resource."""
    problems: tuple[str, ...] = ()
    """What had to be left out, and why. For the log."""
    cluster_grace_s: float = 0.0
    """How long Envoy keeps a cluster that this set lacks, for the calls that are already on their way."""
    grace_prefix: str = ""
    """Only clusters whose names begin with this are kept."""
    is_partial: bool = False
    """If True, Envoy keeps the clusters and listeners that this set lacks."""
    is_kept: Callable[[str, str], bool] | None = field(default=None, compare=False)
    """Takes the type and the name of a resource that this set lacks. If it returns True, Envoy keeps that."""

    @classmethod
    def of(cls, resources: Iterable[XdsResource], problems: tuple[str, ...] = ()) -> ResourceSet:
        """Sorts resources by their types. Of two with the same type and name, the first one stays."""
        by_type: dict[str, dict[str, XdsResource]] = {}
        for resource in resources:
            by_type.setdefault(resource.type_url, {}).setdefault(resource.name, resource)
        return cls(by_type, problems)

    def of_type(self, type_url: str) -> Mapping[str, XdsResource]:
        """The resources of a type by name. Empty for a type that the set does not have."""
        return self.by_type.get(type_url, {})


class ResourceTooLargeError(ValueError):
    """A resource would exceed `RESOURCE_BYTES_MAX`."""

    def __init__(self) -> None:
        super().__init__(
            f"Envoy's configuration would exceed {RESOURCE_BYTES_MAX >> 20} MiB, so use fewer "
            "intentions, permissions, subsets, routes, splits or filter chains"
        )


def within_limit[M: Message](messages: Iterable[M]) -> Iterator[M]:
    """Yields the messages. Raises `ResourceTooLargeError` as soon as they exceed `RESOURCE_BYTES_MAX`
    together."""
    size = 0
    for message in messages:
        size += message.ByteSize()
        if size > RESOURCE_BYTES_MAX:
            raise ResourceTooLargeError
        yield message


def encode(message: Message) -> bytes:
    """Serialises a message deterministically."""
    return message.SerializeToString(deterministic=True)


def digest_of(data: bytes, digest_bytes: int) -> str:
    """Returns a hash in hexadecimal digits."""
    return hashlib.blake2b(data, digest_size=digest_bytes).hexdigest()


def pack(message: Message) -> any_pb2.Any:
    """Wraps a message in an `Any`, deterministically."""
    return any_pb2.Any(
        type_url=TYPE_PREFIX + message.DESCRIPTOR.full_name,
        value=encode(message),
    )


class _Extension(Protocol):
    """A filter or a transport socket."""

    typed_config: any_pb2.Any


def edit_configs[M: Message](extensions: Iterable[_Extension], type_: type[M]) -> Iterator[M]:
    """Yields each `typed_config` of this type, and writes it back after the body of the caller's loop."""
    for extension in extensions:
        if extension.typed_config.TypeName() == type_.DESCRIPTOR.full_name:
            message = type_.FromString(extension.typed_config.value)
            yield message
            extension.typed_config.value = encode(message)
