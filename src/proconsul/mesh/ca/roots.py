"""Follows the roots and the anchors of the mesh's CA through the agent's cache."""

import logging
from collections.abc import AsyncGenerator
from functools import partial

from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.domain.options import DCSpecificRequest
from proconsul.reads.agent_cache.cache import Cache
from proconsul.reads.agent_cache.types import CA_ANCHORS, CA_ROOTS
from proconsul.rpc.follow import follow

log = logging.getLogger("proconsul.agent.connect")

QUERY_S = 60.0


def mesh_roots(cache: Cache, datacenter: str) -> AsyncGenerator[IndexedCARoots]:
    """Yields the roots now and after each change, and at least every `QUERY_S` seconds.

    Errors are not raised but retried, because the last roots stay valid.
    """

    async def fetch(index: int) -> IndexedCARoots:
        request = DCSpecificRequest(
            datacenter=datacenter, min_query_index=index, max_query_time_ns=int(QUERY_S * 1e9)
        )
        return (await cache.get(CA_ROOTS, request))[0]

    return follow(fetch, partial(log.debug, "roots of the mesh CA cannot be fetched: %s"))


def mesh_anchors(cache: Cache, datacenter: str) -> AsyncGenerator[MeshAnchors]:
    """Yields the anchors now, after each change, and when a query times out. Errors are retried."""

    async def fetch(index: int) -> MeshAnchors:
        request = DCSpecificRequest(datacenter=datacenter, min_query_index=index)
        return (await cache.get(CA_ANCHORS, request))[0]

    return follow(fetch, partial(log.debug, "anchors of the mesh cannot be fetched: %s"))
