"""Follows all instances of the mesh in this datacenter with a single query, for mesh gateways.

The reference has a blocking query for each service, which does not scale to thousands. Our servers send only
the services that have changed since a cursor. Servers that hide rows from the token send
a version of every service instead of a cursor. Consul's servers send all instances each time.

A cursor is valid for one server process, and for tokens that read the whole catalog. A reader that has fallen
behind the store's bounded list of changes, or has seen a restore, starts from scratch.
"""

import asyncio
from collections.abc import Iterable, Mapping
from zlib import crc32

from msgspec import Struct

from proconsul.domain.catalog import types as catalog
from proconsul.domain.options import ServiceDumpRequest
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.registrations import endpoints_of
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

PAUSE_PER_SERVICE_S = 20e-6
"""Each result costs CPU time per service. The pause limits that cost while the catalog is busy."""
SHARDS = 128
"""A change costs time for each shard, and for each service in one. That suits about 10,000 services."""
_IN_MESH = (
    f'Service.Kind == "{catalog.CONNECT_PROXY}" or Service.Connect.Native == true'
    f' or Service.Kind == "{catalog.TERMINATING_GATEWAY}"'
)


class Group(Struct, frozen=True):
    """Instances with one name that accept calls for one service. `target` is "" for terminating gateways."""

    name: str
    target: str
    rows: list[catalog.CheckServiceNode]
    endpoints: tuple[ClusterEndpoint, ...]


type Shard = dict[str, list[Group]]
"""By `target`, and sorted by `name`. A change replaces the shard."""


class MeshInstances(Struct, frozen=True):
    """All proxies, native services and terminating gateways."""

    shards: dict[int, Shard] = {}
    by_name: dict[str, list[Group]] = {}
    """The same groups, by their `name` in lower case."""
    versions: Mapping[str, tuple[int, int]] = {}

    def of(self, target: str) -> list[Group]:
        """Returns the groups with this `target`."""
        return self.shards.get(shard_of(target), {}).get(target, [])


def shard_of(service: str) -> int:
    """The service `v1.db` is in the shard of `db`, because a subset of that may hide it."""
    return crc32(service.rpartition(".")[2].encode(errors="replace")) % SHARDS


async def mesh_instances(query: ProxyQuery) -> MeshInstances:
    """Waits for a change of the catalog, and returns the instances."""
    known: MeshInstances = query.value or MeshInstances()
    await asyncio.sleep(len(known.by_name) * PAUSE_PER_SERVICE_S)
    while True:
        since = query.index
        request = ServiceDumpRequest(filter=_IN_MESH, mesh_since=since, mesh_cursor=query.cursor)
        response = await query.next(methods.INTERNAL_SERVICE_DUMP, request)
        # Unless the index has risen, equal versions may stand for other rows.
        is_usable = response.versions is None or not since or response.index > since
        if is_usable and (merged := await run_steps(_merge(known, response))) is not None:
            query.cursor = response.cursor or ""
            return merged
        query.index = 0  # a snapshot was restored, or the token's permissions have changed


def _merge(known: MeshInstances, response: catalog.ServiceDump) -> Steps[MeshInstances | None]:
    """Returns None if the result leaves out a service whose version we do not have."""
    versions = response.versions or {}
    changed = yield from _groups(response.nodes or ())
    unchanged = versions.keys() - {group.name for groups in changed.values() for group in groups}
    if any(known.versions.get(name) != versions[name] for name in unchanged):
        return None
    replaced = response.replaced if isinstance(response.replaced, list) else known.by_name
    merged = MeshInstances(dict(known.shards), dict(known.by_name), versions)
    for key in dict.fromkeys((*replaced, *changed)):
        old = known.by_name.get(key, [])
        new = [group for group in old if group.name in unchanged] + changed.get(key, [])
        if new != old:
            _replace_groups(merged, key, new)
            yield
    return merged


def _groups(rows: Iterable[catalog.CheckServiceNode]) -> Steps[dict[str, list[Group]]]:
    grouped: dict[tuple[str, str], list[catalog.CheckServiceNode]] = {}
    for row in rows:
        key = row.service.service, catalog.connect_target(row.service)
        grouped.setdefault(key, []).append(row)
    by_name: dict[str, list[Group]] = {}
    for (name, target), members in grouped.items():
        group = Group(name, target, members, endpoints_of(members, wan=False))
        by_name.setdefault(go_lower(name), []).append(group)
        yield
    return by_name


def _replace_groups(instances: MeshInstances, key: str, new: list[Group]) -> None:
    by_target: Shard = {group.target: [] for group in instances.by_name.pop(key, ())}
    for group in new:
        instances.by_name[key] = new
        by_target.setdefault(group.target, []).append(group)
    for target, own in by_target.items():
        others = [group for group in instances.of(target) if go_lower(group.name) != key]
        groups = sorted(others + own, key=lambda group: group.name)
        number = shard_of(target)
        instances.shards[number] = instances.shards.get(number, {}) | {target: groups}
        if not groups:
            del instances.shards[number][target]
