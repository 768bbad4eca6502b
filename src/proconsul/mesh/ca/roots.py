"""Follows the roots of the mesh's CA through the agent's cache."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator

from proconsul.cluster.rate import Backoff
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.domain.options import DCSpecificRequest
from proconsul.reads.agent_cache.cache import Cache
from proconsul.reads.agent_cache.types import CA_ROOTS
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent.connect")

QUERY_S = 60.0


async def mesh_roots(cache: Cache, datacenter: str) -> AsyncGenerator[IndexedCARoots, None]:
    """Yields the roots now and after each change, and at least every `QUERY_S` seconds.

    Errors are not raised but retried, because the last roots stay valid.
    """
    index, backoff = 0, Backoff(max_s=QUERY_RETRY_S)
    while True:
        request = DCSpecificRequest(
            datacenter=datacenter, min_query_index=index, max_query_time_ns=int(QUERY_S * 1e9)
        )
        try:
            roots, _ = await cache.get(CA_ROOTS, request)
        except (ProconsulError, TimeoutError) as error:
            index = 0
            log.debug("roots of the mesh CA cannot be fetched: %s", error)
            await backoff.wait()
            continue
        backoff.reset()
        index = max(roots.index, 1)
        yield roots
