"""Through a route of `services publish`, visitors reach only the services that it lists."""

import pytest

from proconsul.domain.mesh.edge.published import MARK, PEER_SERVICES
from proconsul.mesh.edge.inspection.faults import all_faults
from tests.support.edge_routes import Json, route, rule, token_of
from tests.unit.mesh.envoy.test_edge_routes import (
    has_failure,
    inspected,
    is_diagnosed,
    router,
    translate,
)

TO_A = router({"PathPrefix": "/x"}, Service="a")


def published(backend: str, *behind: str, meta: Json | None = None, **filters: object) -> Json:
    services = [{"Name": backend}, *({"Name": name, "Weight": 0} for name in behind)]
    only = rule("/", **filters) | {"Services": services}
    return route(backend, only, Meta=MARK | (meta or {}))


def resolver(**fields: object) -> Json:
    return {"Kind": "service-resolver", "Name": "b", **fields}


def reported(*entries: Json) -> str:
    return " ".join(fault.reason for fault in all_faults(inspected(*entries)))


@pytest.mark.parametrize("jwt", [{}, {"JWT": token_of("p")}])
@pytest.mark.parametrize(
    "diversion",
    [
        TO_A,
        resolver(Redirect={"Service": "a"}),
        {"Kind": "service-splitter", "Name": "b", "Splits": [{"Service": "a", "Weight": 100}]},
    ],
)
def test_a_chain_leads_only_to_the_listed_services(diversion: Json, jwt: Json) -> None:
    assert has_failure(published("b", "c", **jwt), diversion)
    assert not has_failure(published("b", "a", **jwt), diversion)
    assert not has_failure(route("own", rule("/", "b", **jwt)), diversion)


def test_the_other_requests_of_the_route_go_on_and_the_diagnosis_names_the_service() -> None:
    entries = published("b"), TO_A
    refused, served = translate(*entries)
    assert (refused.match.prefix, refused.direct_response.status) == ("/x", 500)
    assert served.route.cluster.startswith("b.")
    assert is_diagnosed(inspected(*entries))
    assert "a is not published on this route" in reported(*entries)
    assert not reported(published("b", "a"), TO_A)


def test_failover_to_an_unlisted_service_is_left_out_and_the_site_stays() -> None:
    failover = resolver(Failover={"*": {"Service": "a"}})
    [narrowed] = translate(published("b"), failover)
    [whole] = translate(published("b", "a"), failover)
    assert whole.route.cluster.startswith("failover~b.")
    assert "failover" not in narrowed.route.cluster
    assert "~b." in narrowed.route.cluster  # The plain cluster of b has the endpoints of a, too.
    assert not is_diagnosed(inspected(published("b"), failover))
    assert "leaves out a failover target of b" in reported(published("b"), failover)


def test_a_listed_name_permits_neither_a_peers_service_nor_an_unverified_one() -> None:
    to_peer = resolver(Redirect={"Service": "a", "Peer": "acme"})
    assert has_failure(published("b", "a"), to_peer)
    assert not has_failure(published("b", meta={PEER_SERVICES: "a.acme.peer"}), to_peer)
    external = {"Kind": "service-defaults", "Name": "b", "ExternalSNI": "a.test"}
    assert has_failure(published("b"), external)


def test_listing_a_service_does_not_lift_the_jwt_that_another_route_demands_for_it() -> None:
    portal = published("c", "a", JWT=token_of("p"))
    portal["Rules"][0]["Matches"] = rule("/portal")["Matches"]
    assert has_failure(published("b", "a"), TO_A, portal)
    assert not has_failure(published("b", "a", JWT=token_of("p")), TO_A, portal)
