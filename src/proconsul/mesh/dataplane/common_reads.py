"""Lets the proxies of a server share their queries, although each pod has its own token.

A service identity may read all nodes and services, so most results are the same for all pods. The server
reads them once, with exactly those permissions. A proxy uses such a result only while its token has them,
which is checked at each use. With any other token it sends its own queries, which the endpoints filter.

See docs/design/envoy.md.
"""

from collections.abc import Coroutine
from copy import replace
from typing import Any

from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.acl.rules import DENY, READ, PolicyRules, Resource, Rule
from proconsul.mesh.proxycfg import fetch, imports, links
from proconsul.mesh.proxycfg.mesh_instances import mesh_instances
from proconsul.mesh.proxycfg.queries import CommonReads, QueryKey
from proconsul.rpc.forward import Forwarder, Forwarding
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError

_CATALOG_RULES = PolicyRules(
    prefix={Resource.NODE: (Rule("", READ),), Resource.SERVICE: (Rule("", READ, DENY),)}
)
_OF_THIS_DATACENTER = frozenset({
    fetch.chain, fetch.destinations, fetch.linked_services, fetch.mesh, fetch.central,
    fetch.remote_datacenters, fetch.resolvers, fetch.servers, fetch.trust, mesh_instances,
    links.sidecar_routes, links.barriers, links.round_trips_ms, imports.service, imports.services,
})  # fmt: skip
"""Any server answers these queries, and further permissions do not change their results."""
_DATACENTER_ARGUMENT: dict[object, int] = {fetch.instances: 1, fetch.mesh_gateways: 0}
"""The same holds for these, unless this argument names another datacenter."""


def read_as_server(
    datacenter: str, forwarder: Forwarder, method: Method, request: Any
) -> Coroutine[Any, Any, Any]:
    """Reads the server's own state for a proxy whose token is refused. Elsewhere it is anonymous."""
    request = replace(request, token="", allow_stale=True)
    if request.datacenter == datacenter:
        return forwarder.read_as(EVERYTHING, method, request)
    return forwarder.call(method, request)


def common_reads(datacenter: str, server: Forwarding, forwarder: Forwarder) -> CommonReads:
    """Returns the shared reads of a server in `datacenter`."""
    reader = Authorizer(_CATALOG_RULES, default_allow=False)

    def call[RequestT, ResponseT](
        method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        if getattr(request, method.datacenter_field) == datacenter:
            return forwarder.read_as(reader, method, request)
        return forwarder.call(method, request)

    def token_for(key: QueryKey) -> str | None:
        token = key.token or ""
        place = _DATACENTER_ARGUMENT.get(key.fetch)
        if place is None and key.fetch not in _OF_THIS_DATACENTER:
            return token
        try:
            authorizer = server.resolve_token(token)
        except ProconsulError:
            return token
        if place is None or key.arguments[place] == datacenter:
            return None if authorizer and authorizer.reads_whole_catalog() else token
        # Forwarding would replace a local token by the same one: a lent token, or the anonymous one.
        return (server.discovery_token(token) or None) if server.is_local_token(token) else token

    return CommonReads(call, token_for)
