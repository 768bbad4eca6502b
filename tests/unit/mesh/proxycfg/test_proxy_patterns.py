"""Conditions that Envoy would reject do not reach it."""

from proconsul.domain.mesh.config_entries import kinds
from proconsul.mesh.envoy.routes import virtual_host
from proconsul.mesh.proxycfg.patterns import usable_chain
from tests.support.proxy_support import chain_of


def test_only_routes_with_a_wrong_condition_are_left_out() -> None:
    matches = (
        kinds.ServiceRouteHTTPMatch(path_regex="("),
        kinds.ServiceRouteHTTPMatch(methods=["*"]),
        kinds.ServiceRouteHTTPMatch(header=[kinds.ServiceRouteHTTPMatchHeader("a\n", exact="b")]),
        kinds.ServiceRouteHTTPMatch(path_regex=r"\p{Greek}"),
        kinds.ServiceRouteHTTPMatch(path_regex="a{900}b{900}c{900}"),
    )
    routes = [kinds.ServiceRoute(kinds.ServiceRouteMatch(match)) for match in matches]
    chain = chain_of(
        "db",
        kinds.ProxyConfigEntry(kinds.PROXY_DEFAULTS, "global", {"protocol": "http"}),
        kinds.ServiceRouterConfigEntry(kinds.SERVICE_ROUTER, "db", routes),
    )
    host = virtual_host(usable_chain(chain), ["*"])
    assert [route.match.safe_regex.regex for route in host.routes] == [
        r"\p{Greek}",
        "a{900}b{900}c{900}",
        "",
    ]
