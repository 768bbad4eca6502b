"""The endpoint of `federation confine`, which Consul does not have."""

from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.confinement import ConfineRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def plan(api: HttpApi, req: ApiRequest) -> Response:
    """Reports what the confinement of a datacenter would do."""
    return await _confine(api, req, dry_run=True)


async def confine(api: HttpApi, req: ApiRequest) -> Response:
    """Makes a full member a branch."""
    return await _confine(api, req, dry_run=False)


async def _confine(api: HttpApi, req: ApiRequest, *, dry_run: bool) -> Response:
    if req.has("dry-run"):
        raise bad_request("For a dry run, use GET without parameters")
    target = req.required_rest("Missing datacenter name").lower()
    request = ConfineRequest(
        token=api.token(req),
        target=target,
        dry_run=dry_run,
        keep_connections=is_set(req, "keep-connections"),
    )
    try:
        report = await api.agent.rpc(methods.FEDERATION_CONFINE, request)
    except UnknownMethodError:
        raise HttpError(409, "A server runs HashiCorp Consul: first upgrade all servers") from None
    if report.refusal:
        raise HttpError(409, report.refusal)
    return api.json(req, report)
