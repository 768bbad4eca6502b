"""A rule that takes requests from a protected one causes a warning, whatever their kinds of paths are."""

from itertools import product

from proconsul.domain.mesh.edge.open_paths import open_paths
from proconsul.domain.mesh.edge.precedence import EdgeRequest, find_candidate, route_table
from tests.support.edge_routes import Json, bind, route, rule, token_of

RULES = [
    *(("prefix", path) for path in ("/", "/admin", "/admin/a", "/shop")),
    *(("exact", path) for path in ("/admin", "/admin/a.png", "/shop/a")),
    *(("regex", path) for path in (r".*\.png", "/.*", "/admin/.*", "/(admin|shop)/a", "/shop/.*")),
]
PATHS = ("/", "/admin", "/admin/a", "/admin/a.png", "/admin/a/b.png", "/shop/a", "/shop/a.png")


def protected(kind: str, path: str) -> Json:
    return route("protected", rule(path, match=kind, JWT=token_of("p")), CreateIndex=1)


def unprotected(kind: str, path: str, **fields: object) -> Json:
    return route("open", rule(path, match=kind), CreateIndex=0, **fields)


def takers(*routes: Json) -> list[str | None]:
    table = route_table(bind(*routes)[0])
    found = (find_candidate(table, EdgeRequest("shop.test", path)) for path in PATHS)
    return [candidate and candidate.route.entry.name for candidate in found]


def warned(*routes: Json) -> set[tuple[str, str]]:
    return {(row.route.name, row.wider) for row in open_paths(bind(*routes)[0], ())}


def test_each_rule_that_takes_a_request_from_a_protected_one_is_reported() -> None:
    alone = {paths: takers(protected(*paths)) for paths in RULES}
    for first, second in product(RULES, repeat=2):
        routes = protected(*first), unprotected(*second)
        if ("protected", "open") in zip(alone[first], takers(*routes), strict=True):
            assert warned(*routes) == {("open", "protected")}, (first, second)


def test_rules_for_other_paths_are_not_reported() -> None:
    assert not warned(protected("prefix", "/admin"), unprotected("regex", "/shop/.*"))
    assert not warned(protected("prefix", "/admin"), unprotected("prefix", "/"))
    assert not warned(protected("regex", r".*\.png"), unprotected("exact", "/shop/a"))


def test_a_confirmed_expression_is_not_reported() -> None:
    confirmed = unprotected("regex", r".*\.png", Meta={"jwt-provider": "none"})
    assert not warned(protected("prefix", "/admin"), confirmed)
