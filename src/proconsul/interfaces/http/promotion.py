"""The routes below `/v1/operator/federation` that change the primary datacenter.

See docs/design/membership-record.md.
"""

from typing import Any

from msgspec import Raw, to_builtins

from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.promotion import (
    MANUAL_PROCEDURE,
    Conflict,
    PromoteRequest,
    PromotionPlan,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def plan_promotion(api: HttpApi, req: ApiRequest) -> Response:
    """Plans the promotion of a datacenter, and changes nothing."""
    return await _promote(api, req, dry_run=True)


async def promote(api: HttpApi, req: ApiRequest) -> Response:
    """Makes a datacenter the primary."""
    return await _promote(api, req, dry_run=False)


async def _promote(api: HttpApi, req: ApiRequest, *, dry_run: bool) -> Response:
    target = req.required_rest("Missing datacenter name").lower()
    force = is_set(req, "force")
    if req.has("dry-run"):
        raise bad_request("The only parameter is force=true or force=false. For a dry run, use GET")
    request = PromoteRequest(target=target, force=force, dry_run=dry_run, token=api.token(req))
    try:
        plan = await api.agent.rpc(methods.FEDERATION_PROMOTE, request)
    except UnknownMethodError:
        refusal = f"a server runs HashiCorp Consul: {MANUAL_PROCEDURE}"
        plan = PromotionPlan(api.config.identity.primary_datacenter, target, refusals=(refusal,))
    if plan.refusals and not dry_run:
        raise HttpError(409, "\n".join(plan.refusals))
    return api.json(req, to_builtins(plan))


async def primary(api: HttpApi, req: ApiRequest) -> Response:
    """Says which datacenter is the primary."""
    request = DCSpecificRequest(**api.write_options(req))
    return api.json(req, to_builtins(await api.agent.rpc(methods.FEDERATION_PRIMARY, request)))


async def conflicts(api: HttpApi, req: ApiRequest) -> Response:
    """Lists what a promotion replaced."""
    request = DCSpecificRequest(**api.write_options(req))
    found = await api.agent.rpc(methods.FEDERATION_CONFLICTS, request)
    return api.json(req, Rows(found, _view))


async def discard_conflicts(api: HttpApi, req: ApiRequest) -> Response:
    """Discards the saved conflicts."""
    request = DCSpecificRequest(**api.write_options(req))
    return api.json(req, await api.agent.rpc(methods.FEDERATION_DISCARD_CONFLICTS, request))


def _view(conflict: Conflict) -> dict[str, Any]:
    return {**to_builtins(conflict), "Row": Raw(conflict.row or "null")}
