"""Responds to ACME's HTTP-01 challenges on the plaintext ports of an API gateway (RFC 8555, section 8.3).

The response is the token from the path and the thumbprint of our account. So it proves control only for
that account, and a renewal changes nothing in the gateways. A route cannot copy a part of the
path into a body in all supported Envoys, so a constant script does that. It runs only for these routes.
"""

from collections.abc import Iterator, Mapping

from envoy.config.core.v3.base_pb2 import DataSource
from envoy.config.route.v3.route_components_pb2 import Route
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from envoy.extensions.filters.http.lua.v3.lua_pb2 import Lua, LuaPerRoute
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpFilter,
)
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.domain.mesh.edge.hostnames import ANY_HOST, most_specific
from proconsul.domain.mesh.edge.ports import UNREDIRECTED_PATH
from proconsul.mesh.envoy.resources import pack
from proconsul.mesh.envoy.routes import header_matcher

CHALLENGE_FILTER = "proconsul.acme_challenge"
_METADATA = "envoy.filters.http.lua"
_SCRIPT_NAME = "respond"
# A token has at least 128 bits in base64url. Nothing else is reflected, so no markup can be injected.
_SCRIPT = """
function envoy_on_request(handle)
  local path = handle:headers():get(":path")
  local token = path:match("^/%.well%-known/acme%-challenge/([A-Za-z0-9_-]+)$")
  if token and #token >= 22 and #token <= 256 then
    local headers = {
      [":status"] = "200", ["content-type"] = "text/plain", ["x-content-type-options"] = "nosniff"
    }
    handle:respond(headers, token .. "." .. handle:metadata():get("thumbprint"))
  end
end
"""


def challenge_filter() -> HttpFilter:
    """Returns the filter that must precede all others, because a CA has no credentials."""
    scripts = Lua(source_codes={_SCRIPT_NAME: DataSource(inline_string=_SCRIPT)})
    return HttpFilter(name=CHALLENGE_FILTER, typed_config=pack(scripts), disabled=True)


def add_challenges(routes: RouteConfiguration, thumbprints: Mapping[str, str]) -> None:
    """Puts the routes for each hostname first in the virtual host that Envoy selects for it."""
    hosts = {domain: host for host in routes.virtual_hosts for domain in host.domains}
    if thumbprints and ANY_HOST not in hosts:
        hosts[ANY_HOST] = routes.virtual_hosts.add(name=ANY_HOST, domains=[ANY_HOST])
    for hostname, thumbprint in sorted(thumbprints.items()):
        host = hosts[most_specific(hosts, hostname)]
        for route in _challenge_routes(hostname, thumbprint):
            host.routes.insert(0, route)


def _challenge_routes(hostname: str, thumbprint: str) -> Iterator[Route]:
    """Yields a route for the hostname without a port, and one with any. A malformed token gets 404."""
    for authority in (
        StringMatcher(exact=hostname, ignore_case=True),
        StringMatcher(prefix=f"{hostname}:", ignore_case=True),
    ):
        route = Route(
            match={
                "prefix": UNREDIRECTED_PATH,
                "headers": [header_matcher(":authority", authority)],
            },
            direct_response={"status": 404},
            typed_per_filter_config={CHALLENGE_FILTER: pack(LuaPerRoute(name=_SCRIPT_NAME))},
        )
        route.metadata.filter_metadata[_METADATA]["thumbprint"] = thumbprint
        yield route
