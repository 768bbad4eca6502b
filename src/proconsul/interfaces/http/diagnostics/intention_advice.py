"""`/v1/internal/intentions`: advice for commands and the console. Consul does not have it."""

from proconsul.diagnostics import intention_advice
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.mesh.intentions.repair import DeniedCall
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.intention_names import parse_datacenter
from proconsul.interfaces.http.known_sites import known_sites
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import IntentionSides, NameMistake
from proconsul.net.http import Response

NAMES_MAX = 64
"""Each name may cost requests to all datacenters."""


async def mistakes(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the names that look like `SERVICE.SITE`, but belong to no service."""
    given = [
        (name, side == "source")
        for side in ("source", "destination")
        for name in req.params.get(side, [])
    ]
    if len(given) > NAMES_MAX:
        raise refused(f"ask about at most {NAMES_MAX} names at once")
    sites = await known_sites(api)
    found = await intention_advice.mistaken_names(
        await _client(api, req),
        (name for name, _ in given),
        {api.config.datacenter, *sites.branches, *(sites.names or ())},
    )
    rows = [
        NameMistake(
            name.text,
            name.mistake(is_source=is_source, is_group=is_group, in_entry=req.has("entry")),
        )
        for text, is_source in given
        for name, is_group in found.items()
        if name.text == text
    ]
    return api.json(req, rows)


async def narrowest(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the narrowest intention that allows a call."""
    here = api.config.datacenter
    origin, source = parse_datacenter("source", req.first("source"))
    target, service = parse_datacenter("destination", req.first("destination"))
    if not (source and service):
        raise refused("name two services with ?source= and ?destination=")
    call = DeniedCall(source, origin or here, service, target or here)
    sides = await intention_advice.narrowest_rule(await _client(api, req), call, here)
    return api.json(req, IntentionSides(*sides))


async def _client(api: HttpApi, req: ApiRequest) -> InventoryClient:
    token = api.token(req)
    await api.agent.require_verifiable(token)
    return InventoryClient(api.agent.rpc, token)
