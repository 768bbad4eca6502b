"""The routes by which an SSH entrance tells a person what she may reach, and signs her in."""

from functools import partial

import msgspec

from proconsul.domain.acl.entrance_sign_in import EntranceSignIn, EntranceSignInRequest
from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.mesh.reach import TARGETS_MAX, ReachRequest, SiteService
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import bad_request, decode_errors
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.acl import SignInAddress
from proconsul.net.http import Response
from proconsul.rpc import methods


async def check(api: HttpApi, req: ApiRequest) -> Response:
    """Says whether the intentions deny a person's call."""
    request = _reach_request(api, req)
    if not request.targets:
        raise bad_request("Name a service in ?target")
    return api.json(req, msgspec.to_builtins(await api.agent.rpc(methods.ENTRANCE_CHECK, request)))


async def reach(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the services that a person may reach."""
    found = await api.agent.rpc(methods.ENTRANCE_REACH, _reach_request(api, req))
    return api.json(req, msgspec.to_builtins(found))


def _reach_request(api: HttpApi, req: ApiRequest) -> ReachRequest:
    names = [text.rpartition(".") for text in req.params.get("target", ())]
    if len(names) > TARGETS_MAX or not all(service and site for service, _, site in names):
        raise bad_request(f"?target must be SERVICE.DATACENTER, at most {TARGETS_MAX} times")
    return ReachRequest(
        datacenter=api.config.identity.datacenter,
        token=api.token(req),
        allow_stale=True,
        person=req.first("person"),
        targets=tuple(SiteService(service, site) for service, _, site in names),
    )


async def begin_sign_in(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the address at which a person signs in."""
    url = await api.agent.rpc(methods.ENTRANCE_BEGIN_SIGN_IN, await _sign_in_request(api, req))
    return api.json(req, json_struct(SignInAddress(url)))


async def finish_sign_in(api: HttpApi, req: ApiRequest) -> Response:
    """Passes the provider's code to the primary, which keeps her token."""
    await api.agent.rpc(methods.ENTRANCE_FINISH_SIGN_IN, await _sign_in_request(api, req))
    return api.json(req, True)


async def _sign_in_request(api: HttpApi, req: ApiRequest) -> EntranceSignInRequest:
    with decode_errors("Bad request: Failed to decode request body"):
        sign_in = await api.decode(partial(decode_json, type_=EntranceSignIn), req.request.body)
    here = api.config.identity.datacenter
    return EntranceSignInRequest(datacenter=here, token=api.token(req), sign_in=sign_in)
