"""`/v1/connect/intentions/check` (`agent/intentions_endpoint.go`)."""

import re
from contextlib import suppress
from copy import replace
from typing import Any

from proconsul.domain.errors import (
    PermissionDeniedError,
)
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    at_further_port,
    decide,
)
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.destination_names import SCOPE_PREFIXES, Scope
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.source_names import DATACENTER_PREFIXES
from proconsul.domain.options import ServiceSpecificRequest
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
from proconsul.interfaces.http.options import is_set, query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import IntentionCheckResult
from proconsul.mesh.envoy.external_target import ServicePorts
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.goquote import go_quote
from proconsul.util.unsupported import names_other_tenant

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
        if is_set(req, "requests"):  # Consul's clients get a denial, as from Consul.
            _refuse_namespace(side, values[0])
        sides.append(values[0])
    source, destination = sides
    # The servers' check takes neither a peer nor a site.
    names_site = source.startswith(_SITE_PREFIXES) or destination.startswith(_SITE_PREFIXES)
    if "port" in req.params:
        port = _port(req.params["port"][0])
        decision = await _decide_port(
            api, options, source, destination, port, is_udp=is_set(req, "udp")
        )
        return api.json(
            req, IntentionCheckResult(decision.allows_connection, decision.access, port)
        )
    if kind == ixn.SOURCE_CONSUL and (names_site or parse_source(source)[0]):
        decision = await _decide(api, options, source, destination)
        result = IntentionCheckResult(decision.allows_connection, decision.access)
    else:
        result = await _ask_servers(api, options, kind, source, destination)
    return api.json(
        req, result if is_set(req, "requests") else IntentionCheckResult(result.allowed)
    )


def _port(text: str) -> int:
    if not (re.fullmatch("[0-9]{1,5}", text) and 0 < int(text) < 1 << 16):
        raise refused("port must be from 1 to 65535")
    return int(text)


def _refuse_namespace(parameter: str, text: str) -> None:
    """Raises `HttpError` for a name such as `dc2/api`, which no intention matches."""
    first, slash, _ = text.partition("/")
    if slash and ":" not in first and names_other_tenant("SourceNS", first):
        raise refused(f"{parameter} {go_quote(text)} is invalid: for a site, write dc:{text}")


async def _ask_servers(
    api: HttpApi, options: dict[str, Any], kind: str, source: str, destination: str
) -> IntentionCheckResult:
    """Checks a call within one datacenter, which needs only `service:read`."""
    is_service = kind == ixn.SOURCE_CONSUL
    caller = parse_source(source)[1] if is_service else m.IntentionMatchEntry("", source)
    to = parse_service("destination", destination)
    query = m.IntentionQueryCheck(caller.namespace, caller.name, to.namespace, to.name, kind)
    out = await api.agent.rpc(
        methods.INTENTION_CHECK, m.IntentionQueryRequest(check=query, with_access=True, **options)
    )
    if out.access:
        return IntentionCheckResult(out.allowed, CallAccess(out.access))
    # Consul's servers answer only for connections, and ignore a JWT.
    with suppress(PermissionDeniedError):
        decision = await _decide(api, options, source, destination)
        if decision.intention and not decision.allows_connection:
            return IntentionCheckResult(False, decision.access)
    return IntentionCheckResult(
        out.allowed, CallAccess.ALLOWED if out.allowed else CallAccess.DENIED
    )


async def _decide_port(
    api: HttpApi, options: dict[str, Any], source: str, destination: str, port: int, *, is_udp: bool
) -> Decision:
    """Decides a call to one port of a device. Only the catalog of its datacenter knows which is the first."""
    first = await _decide(api, options, source, destination)
    target, rest = called_datacenter("destination", destination)
    service = parse_service("destination", rest).name
    request = ServiceSpecificRequest(
        service_name=service, connect=True, merge_central_config=True, **options
    )
    request = replace(request, datacenter=target or request.datacenter, min_query_index=0)
    found = await api.agent.rpc(methods.HEALTH_SERVICE_NODES, request)
    proxies = [row.service.proxy for row in found.nodes or ()]
    ports = ServicePorts.behind(proxies)
    if absence := ports.absence(service, port, is_udp=is_udp):
        raise refused(absence.reason)
    if not ports.is_further(port, is_udp=is_udp):
        return first
    has_authorizer = any(inbound_guards(proxy.envoy_extensions) for proxy in proxies)
    return at_further_port(first, has_authorizer=has_authorizer)


async def _decide(api: HttpApi, options: dict[str, Any], source: str, destination: str) -> Decision:
    """Decides a call with this agent's default policy. A side without a site is in the one that is asked."""
    origin, rest = parse_datacenter("source", source)
    peer, caller = parse_source(rest)
    if peer and (not caller.name or caller.namespace != "default"):
        raise refused(f"source {go_quote(source)} is invalid: write peer:PEER/SERVICE")
    here = options["datacenter"]
    target, destination = called_datacenter("destination", destination)
    to = parse_service("destination", destination)
    request = m.IntentionQueryRequest(
        match=m.IntentionQueryMatch(ixn.MATCH_DESTINATION, [to]),
        with_peers=True,
        with_datacenters=True,
        with_destinations=True,
        **options,
    )
    found = await api.agent.rpc(methods.INTENTION_MATCH, replace(request, min_query_index=0))
    require_known_there(Scope(target), here, found.branches or ())
    return decide(
        Caller(caller.name, origin or here, peer),
        CalledSide(to.name, target or here, Enforcer.ENVOY_HTTP),
        Policy.of_match(found, default_allows=api.config.acl.allows_calls_by_default).for_service(
            to.name
        ),
    )
