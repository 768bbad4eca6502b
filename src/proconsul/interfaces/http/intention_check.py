"""`/v1/connect/intentions/check` (`agent/intentions_endpoint.go`)."""

from typing import Any

from proconsul.domain.errors import (
    PermissionDeniedError,
)
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.called_sites import enforced_in
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.destination_names import SCOPE_PREFIXES, Scope
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.rules import by_cluster
from proconsul.domain.mesh.source_names import DATACENTER_PREFIXES
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import (
    HttpError,
    refused,
)
from proconsul.interfaces.http.intention_names import (
    called_datacenter,
    parse_datacenter,
    parse_service,
    parse_source,
    require_known_there,
)
from proconsul.interfaces.http.intentions import for_destination
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import IntentionCheckResult
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote

_SITE_PREFIXES = (*DATACENTER_PREFIXES, *SCOPE_PREFIXES)


async def check(api: HttpApi, req: ApiRequest) -> Response:
    """Says whether intentions allow a connection."""
    options = query_options(req, api.config)
    kind = req.params.get("source-type", [ixn.SOURCE_CONSUL])[0]
    sides = []
    for side in ("source", "destination"):
        values = req.params.get(side, [])
        if len(values) != 1:
            raise HttpError(500, f"required query parameter '{side}' not set")
        sides.append(values[0])
    if kind == ixn.SOURCE_CONSUL and any(side.startswith(_SITE_PREFIXES) for side in sides):
        return api.json(req, IntentionCheckResult(await _allows_between(api, options, *sides)))
    source = m.IntentionMatchEntry("", sides[0])
    peer = ""
    if kind == ixn.SOURCE_CONSUL:
        peer, source = parse_source(sides[0])
    to = parse_service("destination", sides[1])
    if peer:  # the servers' check takes no peer
        return api.json(req, IntentionCheckResult(await _allows_between(api, options, *sides)))
    query = m.IntentionQueryCheck(source.namespace, source.name, to.namespace, to.name, kind)
    request = m.IntentionQueryRequest(check=query, **options)
    out = await api.agent.rpc(methods.INTENTION_CHECK, request)
    is_allowed = out.allowed and not await _is_denied_here(api, options, source, to)
    return api.json(req, IntentionCheckResult(is_allowed))


async def _allows_between(
    api: HttpApi, options: dict[str, Any], source: str, destination: str
) -> bool:
    """Checks a call from a peer, or between datacenters. A side without one is in the one that is asked."""
    origin, rest = parse_datacenter("source", source)
    peer, caller = parse_source(rest)
    if peer and (not caller.name or caller.namespace != "default"):
        raise refused(f"source {go_quote(source)} is invalid: write peer:PEER/SERVICE")
    here = options["datacenter"]
    target, destination = called_datacenter("destination", destination)
    to = parse_service("destination", destination)
    rows, branches = await for_destination(api, options | {"min_query_index": 0}, to)
    require_known_there(Scope(target), here, branches)
    rows = enforced_in(rows, target or here)
    is_default_allowed = api.config.acl.allows_calls_by_default
    if peer:
        row = ixn.BySource(by_cluster(rows).get(go_lower(peer), ())).deciding(caller.name)
        return row.allows_everything if row else is_default_allowed
    site = CallerSite.of(origin or here, target or here, branches)
    row = site.deciding(rows, caller.name)
    return row.allows_everything if row else site.allows_by_default(is_default_allowed)


async def _is_denied_here(
    api: HttpApi, options: dict[str, Any], source: m.IntentionMatchEntry, to: m.IntentionMatchEntry
) -> bool:
    """Returns True if our proxies deny the call. Servers of later Consul ignore JWT in their check."""
    try:
        rows, branches = await for_destination(api, options | {"min_query_index": 0}, to)
    except PermissionDeniedError:  # a check needs only `service:read`
        return False
    site = CallerSite.of(options["datacenter"], options["datacenter"], branches)
    rows = enforced_in(rows, options["datacenter"])
    row = ixn.deciding(site.select(rows), source.namespace, source.name)
    return row is not None and not row.allows_everything
