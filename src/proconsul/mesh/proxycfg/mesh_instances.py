"""Follows all instances of the mesh in this datacenter with a single query, for mesh gateways.

The reference has a blocking query for each service, which does not scale to thousands. Our servers send only
the services that have changed, and a version of each of the others. Consul's servers ignore that part of the
request, and send all instances each time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from msgspec import Struct

from proconsul.domain.catalog import types as catalog
from proconsul.domain.options import ServiceDumpRequest
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.registrations import endpoints_of
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.util.steps import Steps

PAUSE_PER_SERVICE_S = 20e-6
"""A result costs the server time for every service. The pause limits its share while the catalog is busy."""
_IN_MESH = (
    f'Service.Kind == "{catalog.CONNECT_PROXY}" or Service.Connect.Native == true'
    f' or Service.Kind == "{catalog.TERMINATING_GATEWAY}"'
)


class Group(Struct, frozen=True):
    """Instances that accept calls for the same service. `target` is "" for terminating gateways."""

    target: str
    rows: list[catalog.CheckServiceNode]
    endpoints: tuple[ClusterEndpoint, ...]


class Registered(Struct, frozen=True):
    """The instances that are registered under one name."""

    version: tuple[int, int] | None
    groups: list[Group]


async def mesh_instances(query: ProxyQuery) -> Mapping[str, Registered]:
    """Waits for a change. Returns all proxies, native services and terminating gateways by their names."""
    known: Mapping[str, Registered] = query.value or {}
    await asyncio.sleep(len(known) * PAUSE_PER_SERVICE_S)
    while True:
        since = query.index
        request = ServiceDumpRequest(filter=_IN_MESH, mesh_since=since)
        response = await query.next(methods.INTERNAL_SERVICE_DUMP, request)
        # Unless the index has risen, equal versions may stand for other rows.
        is_usable = response.versions is None or not since or response.index > since
        if is_usable and (merged := await run_steps(_merge(known, response))) is not None:
            return merged
        query.index = 0  # a snapshot was restored, or the token's permissions have changed


def _merge(
    known: Mapping[str, Registered], response: catalog.ServiceDump
) -> Steps[dict[str, Registered] | None]:
    """Returns None if the result leaves out a service whose version we do not have."""
    versions, merged = response.versions or {}, {}
    changed: dict[str, dict[str, list[catalog.CheckServiceNode]]] = {}
    for row in response.nodes or ():
        by_target = changed.setdefault(row.service.service, {})
        by_target.setdefault(catalog.connect_target(row.service), []).append(row)
    for name, by_target in changed.items():
        groups = [
            Group(target, rows, endpoints_of(rows, wan=False)) for target, rows in by_target.items()
        ]
        merged[name] = Registered(versions.get(name), groups)
        yield
    for name, version in versions.items():
        if name not in merged:
            if name not in known or known[name].version != version:
                return None
            merged[name] = known[name]
    return merged
