"""The routes of features that proconsul lacks. Their lists are empty, and all else names the feature."""

import asyncio
import random
from functools import partial

from proconsul.domain.options import QueryMeta
from proconsul.interfaces.http.api import Handler, HttpApi
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.options import wait_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc.blocking import wait_s
from proconsul.settings.limits import BlockingLimits
from proconsul.util.unsupported import (
    FEATURE_GATES,
    NAMESPACES,
    PARTITIONS,
    RESOURCE_API,
    enterprise,
)

_AREAS = enterprise("Network areas")
_LISTS = {
    "/v1/namespaces": NAMESPACES,
    "/v1/partitions": PARTITIONS,
    "/v1/operator/area": _AREAS,
    "/v1/operator/segment": enterprise("Network segments"),
    "/v1/operator/features": FEATURE_GATES,
}
_OF_COMMUNITY = {"/api/": RESOURCE_API}
_NOT_FOUND = {
    "/v1/namespace": NAMESPACES,
    "/v1/namespace/": NAMESPACES,
    "/v1/partition": PARTITIONS,
    "/v1/partition/": PARTITIONS,
    "/v1/operator/area/": _AREAS,
    "/v1/operator/feature/": FEATURE_GATES,
    "/v1/operator/license": enterprise("Licenses"),
    "/v1/operator/audit-hash": "The audit log has no hashes, because it contains no request bodies",
    "/v1/operator/utilization": enterprise("Utilization reports"),
}
"""These answer 404, by which programs recognise the community edition."""


def handlers() -> dict[str, Handler]:
    """Returns the handlers by their patterns. They take all methods."""
    return {
        **{pattern: partial(_list, reason) for pattern, reason in _LISTS.items()},
        **{pattern: partial(_refuse, 501, reason) for pattern, reason in _OF_COMMUNITY.items()},
        **{pattern: partial(_refuse, 404, reason) for pattern, reason in _NOT_FOUND.items()},
    }


async def empty_list(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a list that never changes. A blocking query waits, or its client would spin."""
    wait_ns, index = wait_options(req)
    if index == 1:
        await asyncio.sleep(wait_s(wait_ns, BlockingLimits(), random.SystemRandom()))
    return api.json(req, [], api.meta(QueryMeta(index=1, known_leader=True)))


async def _list(reason: str, api: HttpApi, req: ApiRequest) -> Response:
    if req.request.method != "GET":
        raise HttpError(404, reason)
    return await empty_list(api, req)


def _refuse(status: int, reason: str, _api: HttpApi, _req: ApiRequest) -> Response:
    raise HttpError(status, reason)
