"""The endpoint of `federation relays` and `federation site`, which Consul does not have."""

from collections.abc import Awaitable

import msgspec

from proconsul.domain.base import GoStruct
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.topology import RelaysRequest, RelaysResponse
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.operator import RelayTopology
from proconsul.net.http import Response
from proconsul.rpc import methods

BODY_BYTES_MAX = 8192


class RelaysChange(GoStruct, frozen=True, gc=False, forbid_unknown_fields=True):
    """The body that changes relays and spokes. Without `relays`, they stay as they are."""

    relays: tuple[str, ...] | None = None
    add_spokes: tuple[str, ...] = ()
    remove_spokes: tuple[str, ...] = ()
    add_outbound_only: tuple[str, ...] = ()
    remove_outbound_only: tuple[str, ...] = ()
    add_often_offline: tuple[str, ...] = ()
    remove_often_offline: tuple[str, ...] = ()


async def read(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the `Relays` and `Spokes` as this datacenter knows them."""
    return await _respond(api, req, _read(api, req))


async def change(api: HttpApi, req: ApiRequest) -> Response:
    """Changes the relays and spokes in the primary."""
    return await _respond(api, req, _change(api, req))


async def _respond(api: HttpApi, req: ApiRequest, call: Awaitable[RelaysResponse]) -> Response:
    try:
        found = await call
    except UnknownMethodError:
        raise HttpError(409, "The servers know no relays: first upgrade them") from None
    lists = found.relays, found.spokes, found.outbound_only, found.often_offline, found.branches
    return api.json(req, RelayTopology(*map(list, lists)))


async def _read(api: HttpApi, req: ApiRequest) -> RelaysResponse:
    await api.agent.access.require_federation_read(api.token(req))
    return (await api.agent.rpc(methods.FEDERATION_ROLES, RolesRequest())).roles.describe_relays()


async def _change(api: HttpApi, req: ApiRequest) -> RelaysResponse:
    if len(req.request.body) > BODY_BYTES_MAX:
        raise HttpError(413, f"The request may have at most {BODY_BYTES_MAX} bytes")
    try:
        body = msgspec.json.decode(req.request.body, type=RelaysChange)
    except (msgspec.DecodeError, ValueError) as error:
        raise bad_request(f"Invalid relays: {error}") from None
    request = RelaysRequest(token=api.token(req), **msgspec.structs.asdict(body))
    response = await api.agent.rpc(methods.FEDERATION_RELAYS, request)
    if response.refusal:
        raise HttpError(409, response.refusal)
    return response
