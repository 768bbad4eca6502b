"""Looks for a service in other datacenters, as its `service-failover` entry requests.

The servers name these datacenters in their response about the local instances. The nearest one is asked
alone. If it has nothing or is late, all others are asked concurrently (hedged requests).

This covers service lookups with their tags and SRV records, `.connect` and `.ingress`, but never
`consul.service.consul`. Of a resolver's failover, DNS follows only the datacenters of the same service. A
newly silent datacenter delays an answer by 0.3 s plus two round trips. With `use_cache`, its last instances
are answered until it counts as unreachable.
"""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.interfaces.dns.addresses import is_healthy
from proconsul.interfaces.dns.lookups import Lookups, MustWait
from proconsul.interfaces.dns.questions import ServiceQuestion
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError

LATE_S = 0.3
"""After this time plus two round trips, the instances of a farther datacenter are accepted."""
TIMEOUT_S = 3.0
"""The limit for all datacenters together. Stub resolvers wait 5 s."""

type Instances = tuple[ServiceQuestion, list[CheckServiceNode] | None]
"""The lookup in one datacenter, and its rows."""


async def nearest_instances(
    lookups: Lookups, local: Instances, neighbors: Sequence[Neighbor], *, only_passing: bool
) -> Instances:
    """Returns the first instances of which one is healthy, or `local` if no datacenter has any.

    Raises `ProconsulError` if that is not certain, because resolvers would cache a negative answer.
    """
    failures: list[str] = []

    def has_healthy(rows: list[CheckServiceNode] | None) -> bool:
        port = local[0].port
        offering = (row for row in rows or () if not port or row.service.named_port(port))
        return any(is_healthy(row, only_passing=only_passing) for row in offering)

    async def fetch(datacenter: str) -> Instances | None:
        lookup = replace(local[0], datacenter=datacenter, may_fail_over=False)
        try:
            async with asyncio.timeout_at(deadline):
                rows = (await lookups.service(lookup, needs_server=True)).nodes
        except (ProconsulError, TimeoutError) as error:
            if not isinstance(error, NoPathToDatacenterError):
                failures.append(f"{datacenter}: {str(error) or 'no response in time'}")
            return None
        lookups.searched.add(datacenter)
        return (lookup, rows) if has_healthy(rows) else None

    if has_healthy(local[1]):
        return local
    if lookups.now:
        raise MustWait
    lookups.is_own = False
    clock = asyncio.get_running_loop().time
    deadline = clock() + TIMEOUT_S
    requests: list[asyncio.Task[Instances | None]] = []
    async with TaskScope("failover") as scope:
        for group in (neighbors[:1], neighbors[1:]):
            started = clock()
            sent = [scope.spawn(other.datacenter, fetch(other.datacenter)) for other in group]
            for neighbor, request in zip(group, sent, strict=True):
                late = started + LATE_S + 2 * neighbor.round_trip_ms / 1000
                requests.append(request)
                await asyncio.wait([request], timeout=max(late - clock(), 0))
                for earlier in requests:
                    if earlier.done() and (found := earlier.result()):
                        return found
        for response in asyncio.as_completed(requests):
            if found := await response:
                return found
    if failures:
        raise ProconsulError(f"failover of {local[0].service} failed: {'; '.join(failures)}")
    return local
