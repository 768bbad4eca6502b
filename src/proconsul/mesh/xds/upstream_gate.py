"""Keeps a sidecar's upstreams closed until the machine's firewall guards them. Inbound calls still work.

A closed listener keeps its address, so that no other user can take it, and ends each connection.
"""

import asyncio
from copy import replace

from envoy.config.core.v3.base_pb2 import INBOUND
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.mesh.envoy.resources import LISTENER, ResourceSet, XdsResource
from proconsul.mesh.envoy.udp import is_udp
from proconsul.util import closed_upstreams

POLL_S = 1.0
PROBLEM = "its upstreams are closed until `proconsul services firewall` succeeds"


class UpstreamGate:
    """Filters the resources of one stream. Once it is open, it stays open."""

    def __init__(self, instance: str) -> None:
        """`instance` is empty for an Envoy that does not depend on the firewall."""
        self._instance = instance
        self.is_closed = bool(instance) and closed_upstreams.are_closed(instance)
        self._withheld: ResourceSet | None = None

    def filter(self, resources: ResourceSet) -> ResourceSet:
        """Returns what Envoy may get now."""
        if not self.is_closed:
            return resources
        self._withheld = resources
        listeners = {name: _close(row) for name, row in resources.of_type(LISTENER).items()}
        if listeners == resources.of_type(LISTENER):
            return resources
        by_type = {**resources.by_type, LISTENER: listeners}
        return replace(resources, by_type=by_type, problems=(*resources.problems, PROBLEM))

    async def open(self) -> ResourceSet | None:
        """Waits for the firewall. Returns the latest resources that were filtered, if there were any."""
        while closed_upstreams.are_closed(self._instance):  # noqa: ASYNC110 - root writes a file
            await asyncio.sleep(POLL_S)
        self.is_closed = False
        withheld, self._withheld = self._withheld, None
        return withheld


def _close(resource: XdsResource) -> XdsResource:
    """A listener from the operator's JSON may have no direction. It is closed unless it is the public one."""
    listener = Listener.FromString(resource.body)
    if listener.traffic_direction == INBOUND or listener.name.startswith("public_listener"):
        return resource
    for field in ("filter_chains", "filter_chain_matcher", "default_filter_chain"):
        listener.ClearField(field)
    if is_udp(listener):
        listener.ClearField("listener_filters")
    else:
        listener.filter_chains.add()
    return XdsResource.of(resource.name, listener)
