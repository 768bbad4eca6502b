"""`ExtAuthz` of an API gateway and its rules: which requests are put to the external authorizers.

Extensions add the authorizers to listeners, which reach Envoy apart from the routes. So each listener has a
placeholder, which the first authorizer replaces. It denies the requests whose route demands an authorizer.

See docs/design/calls.md.
"""

from collections.abc import Sequence

from envoy.config.rbac.v3.rbac_pb2 import Permission
from envoy.config.route.v3.route_components_pb2 import Route, RouteMatch
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from envoy.extensions.filters.http.ext_authz.v3.ext_authz_pb2 import ExtAuthzPerRoute
from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBAC, RBACPerRoute
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpFilter,
)

from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayConfigEntry
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch
from proconsul.mesh.envoy.edge.matches import add_conditions
from proconsul.mesh.envoy.resources import pack

AUTHORIZER_FILTER = "envoy.filters.http.ext_authz"
PLACEHOLDER_FILTER = "proconsul.missing_authorizer"


def placeholder_filter() -> HttpFilter:
    """Returns the filter of a listener without an authorizer. By itself, it allows all requests."""
    return HttpFilter(name=PLACEHOLDER_FILTER, typed_config=pack(RBAC()))


def skip_by_default(routes: RouteConfiguration, gateway: APIGatewayConfigEntry) -> None:
    """Lets a port's own responses, such as redirects, follow a gateway that has turned `ExtAuthz` off."""
    if gateway.ext_authz and gateway.ext_authz.enabled is False:
        settings = ExtAuthzPerRoute(disabled=True)
        routes.typed_per_filter_config[AUTHORIZER_FILTER].CopyFrom(pack(settings))


def authorizer_settings(authorization: bool | None) -> Route:
    """Returns the part of a route that demands the authorizers, or skips them. For None, it is empty."""
    route = Route()
    by_filter = route.typed_per_filter_config
    if authorization:
        by_filter[AUTHORIZER_FILTER].CopyFrom(pack(ExtAuthzPerRoute(check_settings={})))
        allows_nothing = RBAC(rules={"action": "ALLOW"})
        by_filter[PLACEHOLDER_FILTER].CopyFrom(pack(RBACPerRoute(rbac=allows_nothing)))
    elif authorization is False:
        by_filter[AUTHORIZER_FILTER].CopyFrom(pack(ExtAuthzPerRoute(disabled=True)))
    return route


def partial_demand(matches: Sequence[HTTPMatch]) -> Route:
    """Returns the part of a route that demands an authorizer only for these requests, which may be none.

    A match has conditions for headers, and perhaps an expression for the path.
    """
    route = Route()
    if not matches:
        return route
    denial = RBAC(rules={"action": "DENY"})
    policy = denial.rules.policies["demanded"]
    policy.principals.add(any=True)
    for match in matches:
        translated = RouteMatch()
        add_conditions(translated, match)
        conditions = [Permission(header=header) for header in translated.headers]
        if match.path.match == "regex":
            paths = Permission()
            paths.url_path.path.safe_regex.regex = match.path.value
            conditions.append(paths)
        policy.permissions.add(and_rules={"rules": conditions})
    route.typed_per_filter_config[PLACEHOLDER_FILTER].CopyFrom(pack(RBACPerRoute(rbac=denial)))
    return route
