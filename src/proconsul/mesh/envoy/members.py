"""Renames the resources of a sidecar, so that one Envoy can hold those of many.

Every sidecar has a cluster `local_app` and a secret `callers`. Here each resource gets the proxy's ID as a
suffix, and so does each reference to it. Members then share no resource, not even equal roots, so one whose
inputs are stale cannot hold back those of another. This step comes after all others.

A script in an extension must name a cluster with its suffix, such as `local_app@plc-sidecar-proxy`.
"""

from collections.abc import Iterator
from copy import replace
from typing import Any

from google.protobuf import descriptor_pool, message_factory

from proconsul.domain.mesh.shared_envoy import qualified
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.resources import CLUSTER, TYPE_PREFIX, ResourceSet, XdsResource, encode

_CLUSTER_FIELDS = frozenset({"cluster", "cluster_name"})
_WITHOUT_NAMES = ("envoy.config.rbac.", "envoy.type.", "google.protobuf.")
"""These messages refer to no resource, and may be large."""


def as_member(resources: ResourceSet, proxy_id: str, assembly: Assembly) -> ResourceSet:
    """Returns the resources with qualified names. Use an assembly of its own."""
    clusters = frozenset(resources.of_type(CLUSTER))
    for url, by_name in resources.by_type.items():
        for name, resource in by_name.items():
            kind = url.rpartition(".")[2]
            assembly.add(f"{kind} {name}", _renamed, resource, proxy_id, clusters)
    renamed = assembly.finish()
    problems = resources.problems + renamed.problems
    return replace(resources, by_type=renamed.by_type, problems=problems)


def _renamed(resource: XdsResource, proxy_id: str, clusters: frozenset[str]) -> Part:
    message = _decode(resource.type_url, resource.body)
    name = qualified(resource.name, proxy_id)
    if "name" in message.DESCRIPTOR.fields_by_name:
        message.name = name
    if resource.type_url == CLUSTER:
        # While a cluster waits for DNS, Envoy starts no listener and takes no other cluster.
        message.wait_for_warm_on_init.value = False
    _rename_references(message, proxy_id, clusters)
    fallbacks = _renamed(resource.fallback, proxy_id, clusters) if resource.fallback else ()
    fallback = next(iter(fallbacks), None)
    return [replace(XdsResource.of(name, message), fallback=fallback, problems=resource.problems)]


def _rename_references(message: Any, proxy_id: str, clusters: frozenset[str]) -> None:
    """A cluster that is not among `clusters` is in the bootstrap, and keeps its name."""
    kind = message.DESCRIPTOR.full_name
    if kind == "google.protobuf.Any":
        try:
            inner = _decode(message.type_url, message.value)
        except KeyError:  # Only hand-written JSON has types that we have not loaded.
            return
        _rename_references(inner, proxy_id, clusters)
        message.value = encode(inner)
    elif not kind.startswith(_WITHOUT_NAMES):
        for field, value in message.ListFields():
            if field.message_type:
                for child in _children(field, value):
                    _rename_references(child, proxy_id, clusters)
            elif isinstance(value, str) and _is_reference(message, field.name, clusters):
                setattr(message, field.name, qualified(value, proxy_id))


def _is_reference(message: Any, field: str, clusters: frozenset[str]) -> bool:
    match message.DESCRIPTOR.name, field:
        case "SdsSecretConfig", "name":
            return bool(message.sds_config.HasField("ads"))
        case "HttpFilter", "name":
            return bool(message.HasField("config_discovery"))
        case ("Rds", "route_config_name") | (_, "stat_prefix"):
            return True
        case _:
            return field in _CLUSTER_FIELDS and getattr(message, field) in clusters


def _children(field: Any, value: Any) -> Iterator[Any]:
    if not field.message_type.GetOptions().map_entry:
        yield from [value] if hasattr(value, "DESCRIPTOR") else value
    elif field.message_type.fields_by_name["value"].message_type:
        yield from value.values()


def _decode(type_url: str, body: bytes) -> Any:
    """Raises `KeyError` for an unknown type."""
    descriptor = descriptor_pool.Default().FindMessageTypeByName(type_url.removeprefix(TYPE_PREFIX))
    return message_factory.GetMessageClass(descriptor).FromString(body)
