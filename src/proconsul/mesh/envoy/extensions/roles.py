"""Finds the direction and the upstreams of each resource of a proxy, by which extensions select it."""

import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.mesh.config_entries.extensions.scope import HTTP, INBOUND, OUTBOUND, TCP
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.mesh.envoy.escape_hatches import parse_resource
from proconsul.mesh.envoy.names import target_cluster
from proconsul.mesh.envoy.resources import LISTENER, XdsResource
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.sidecar import LOCAL_APP, SidecarSnapshot
from proconsul.mesh.envoy.transparent import PASSTHROUGH, dialed_name

_FAILOVER_PREFIX = re.compile(r"^failover(?:-target~\d+)?~")


class ResourceRole(NamedTuple):
    """What a resource is for."""

    direction: str = ""
    """It is empty if no extension applies, as for exposed paths."""
    services: frozenset[str] = frozenset()
    """The upstreams that it belongs to."""
    protocols: frozenset[str] = frozenset()
    """For a public listener: `HTTP` or `TCP`, as config entries and the registration declare it."""


class SidecarRoles:
    """The roles of the resources that follow from one snapshot."""

    def __init__(self, snapshot: SidecarSnapshot, central_protocol: str) -> None:
        settings = Settings(snapshot.config)
        self._public = (
            _custom_name(settings, "envoy_public_listener_json") or snapshot.public.listener
        )
        self._application = _custom_name(settings, "envoy_local_cluster_json") or LOCAL_APP
        declared = (central_protocol, snapshot.protocol)
        self._protocols = frozenset(HTTP if name in HTTP_PROTOCOLS else TCP for name in declared)
        self._outbound: dict[str, set[str]] = defaultdict(set)
        for name, service in _outbound_names(snapshot):
            self._outbound[name].add(service)

    def role_of(self, resource: XdsResource) -> ResourceRole:
        """Returns the role of a listener, a cluster, endpoints or routes."""
        name = resource.name
        if resource.type_url == LISTENER and name == self._public:
            return ResourceRole(INBOUND, protocols=self._protocols)
        unprefixed = _FAILOVER_PREFIX.sub("", name)
        if services := self._outbound.get(name) or self._outbound.get(unprefixed):
            return ResourceRole(OUTBOUND, frozenset(services))
        if name == self._application or name.partition("~")[0] == LOCAL_APP:
            return ResourceRole(INBOUND)
        return ResourceRole(OUTBOUND if name.startswith("destinations~") else "")


def gateway_role(resource: XdsResource) -> ResourceRole:
    """Returns the role of a resource of an API gateway."""
    return ResourceRole(INBOUND if resource.type_url == LISTENER else "")


def _outbound_names(snapshot: SidecarSnapshot) -> Iterator[tuple[str, str]]:
    """Yields (resource, service). The service is empty for what all upstreams share."""
    upstreams = [(bind.listener, upstream) for bind, upstream in snapshot.upstreams]
    if outbound := snapshot.outbound:
        yield from ((outbound.bind.listener, ""), (PASSTHROUGH, ""))
        upstreams += ((dialed_name(dialed, row), row) for dialed, row in outbound.upstreams.items())
        for direct in outbound.instances.values():
            yield f"passthrough~{direct.names.sni}", direct.service
    for listener, upstream in upstreams:
        service = upstream.chain.service_name
        settings = Settings(upstream.config)
        yield listener, service
        yield _custom_name(settings, "envoy_listener_json"), service
        yield _custom_name(settings, "envoy_cluster_json"), service
        yield from ((target_cluster(upstream.chain, key), service) for key in upstream.targets)


def _custom_name(settings: Settings, key: str) -> str:
    """Returns the name in an escape hatch, or "" if Envoy gets no such resource."""
    if settings.text(key):
        with suppress(ValueError):
            if "listener" in key:
                return parse_resource(settings, key, Listener).name
            return parse_resource(settings, key, Cluster).name
    return ""
