"""`/v1/operator/machines`: the service names of enrolled machines, and their revocation."""

import msgspec

from proconsul.domain.enrolment.device_reports import DeviceReportQuery
from proconsul.domain.enrolment.grants import GrantRequest, check_names
from proconsul.domain.enrolment.retirement import RetireRequest
from proconsul.domain.enrolment.token_claims import TokenClaim
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.mesh.device_networks import parse_networks
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
lazy from proconsul.agent.retirement import request_retirement

CLAIM_BYTES_MAX = 32 << 10


async def revoke(api: HttpApi, req: ApiRequest) -> Response:
    """Revokes a machine."""
    target, node = _machine(req)
    request = RevokeRequest(
        target=target,
        node=node,
        key=req.first("key").lower(),
        force=is_set(req, "force"),
        keep_invitation=is_set(req, "keep-invitation"),
        keep_connections=is_set(req, "keep-connections"),
        dry_run=is_set(req, "dry-run"),
        **api.write_options(req),
    )
    own = api.config.identity
    name = target or request.datacenter or own.datacenter, node
    is_self = name == (own.datacenter, own.node_name.lower()) and not request.key
    if loses_response := is_self and not (request.force or request.dry_run):
        request = msgspec.structs.replace(request, dry_run=True)  # other errors come first
    report = await api.agent.rpc(methods.MACHINES_REVOKE, request)
    if report.refusal:
        raise HttpError(409, report.refusal)
    if loses_response:
        raise HttpError(
            409,
            f"{node} would not get the report of its own revocation: run this on another machine",
        )
    return api.json(req, msgspec.to_builtins(report))


async def grant(api: HttpApi, req: ApiRequest) -> Response:
    """Grants service names to a machine."""
    return await _change_grant(api, req, is_withdrawal=False)


async def withdraw(api: HttpApi, req: ApiRequest) -> Response:
    """Withdraws service names from a machine, and ends its tokens and certificates for them."""
    return await _change_grant(api, req, is_withdrawal=True)


async def _change_grant(api: HttpApi, req: ApiRequest, *, is_withdrawal: bool) -> Response:
    to_branch = is_set(req, "branch")
    (target, node) = (req.first("node").lower(), "") if to_branch else _machine(req)
    services = tuple(req.first("services").split(","))
    try:
        check_names(services)
    except DomainError as error:
        raise bad_request(f"Invalid ?services: {error}") from None
    request = GrantRequest(
        token=api.token(req),
        target=target or req.first("dc") or api.config.identity.datacenter,
        node=node,
        services=services,
        withdraw=is_withdrawal,
        to_branch=to_branch,
        keep_connections=is_withdrawal and is_set(req, "keep-connections"),
    )
    return api.json(req, await api.agent.rpc(methods.MACHINES_GRANT, request))


async def devices(api: HttpApi, req: ApiRequest) -> Response:
    """Reports on the declared devices of a site."""
    request = DeviceReportQuery(token=api.token(req), site=req.first("site").lower())
    report = await api.agent.rpc(methods.MACHINES_DEVICE_REPORT, request)
    return api.json(req, msgspec.to_builtins(report))


async def grant_devices(api: HttpApi, req: ApiRequest) -> Response:
    """Names a machine to serve its site's declared devices."""
    try:
        networks = parse_networks(req.first("networks").split(","))
    except ValueError as error:
        raise bad_request(f"Invalid ?networks: {error}") from None
    return await _change_networks(api, req, networks)


async def withdraw_devices(api: HttpApi, req: ApiRequest) -> Response:
    """Stops a machine from serving declared devices."""
    return await _change_networks(api, req, ())


async def _change_networks(api: HttpApi, req: ApiRequest, networks: tuple[str, ...]) -> Response:
    target, node = _machine(req)
    request = GrantRequest(
        token=api.token(req),
        target=target or req.first("dc") or api.config.identity.datacenter,
        node=node,
        withdraw=not networks,
        of_devices=True,
        networks=networks,
    )
    return api.json(req, await api.agent.rpc(methods.MACHINES_GRANT, request))


async def claim_tokens(api: HttpApi, req: ApiRequest) -> Response:
    """Forwards a claim that root has signed with the machine's key."""
    await api.agent.access.require_agent_write(api.token(req))
    try:
        claim = msgspec.json.decode(req.request.body[:CLAIM_BYTES_MAX], type=TokenClaim)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise bad_request(
            "The body must be a claim, as `proconsul services add` sends it"
        ) from None
    return api.json(
        req, msgspec.to_builtins(await api.agent.rpc(methods.MACHINES_CLAIM_TOKENS, claim))
    )


async def retire(api: HttpApi, req: ApiRequest) -> Response:
    """Forwards the request of `reset`, which root has signed with the machine's key."""
    agent = api.agent
    if api.config.agent_ca.enabled:  # Otherwise the servers check the token.
        await agent.access.require_agent_write(api.token(req))
    try:
        request = msgspec.json.decode(req.request.body[:CLAIM_BYTES_MAX], type=RetireRequest)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise bad_request("The body must be a request, as `proconsul reset` sends it") from None
    has_spare_vote = api.config.server and not request.may_be_last
    if not (api.config.agent_ca.enabled or has_spare_vote):
        raise HttpError(404, "Without the managed CA, this machine has nothing to give up")
    try:
        result = await request_retirement(
            agent.core, api.config, msgspec.structs.replace(request, token=api.token(req))
        )
    except UnknownMethodError:
        raise HttpError(404, "These servers cannot retire a machine: revoke it instead") from None
    return api.json(req, msgspec.to_builtins(result))


def _machine(req: ApiRequest) -> tuple[str, str]:
    target, _, node = req.first("node").lower().rpartition("/")
    if not node:
        raise bad_request("Name the machine in ?node, as NODE or DATACENTER/NODE")
    return target, node
