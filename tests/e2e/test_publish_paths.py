"""What visitors reach through a real edge after `services publish` (docs/design/calls.md)."""

from contextlib import closing
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.dev.waiting import until
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.support.edge_routes import bearer, provider

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


def prepare(edge: EdgeSite, *names: str) -> None:
    """Starts services whose intentions allow every caller."""
    for name in names:
        edge.backend(name)
        edge.configure("service-intentions", name, Sources=[{"Name": "*", "Action": "allow"}])
    edge.configure("jwt-provider", "p", **provider("p"))
    certificate = edge.certificate("all", "www.test", *(f"{name}.test" for name in names))
    edge.listen(listener("http", HTTP_PORT), listener("https", HTTPS_PORT, certificate))


def services(edge: EdgeSite, line: str) -> int:
    verb, *words = line.split()
    world = edge.mesh.world
    flags = f"-http-addr={world.url(edge.host)}", f"-token={world.spec.acl.master}", "-wait=30s"
    return main(["services", verb, *flags, *words])


def lead(edge: EdgeSite, service: str, **targets: str) -> None:
    """Writes a router, as the owner of a service may."""
    routes = [
        {"Match": {"HTTP": {"PathPrefix": f"/{path}"}}, "Destination": {"Service": target}}
        for path, target in targets.items()
    ]
    edge.configure("service-router", service, Routes=routes)


def test_neither_a_narrower_path_nor_a_redirect_opens_a_page(
    worlds: Worlds, tmp_path: Path
) -> None:
    with running_edge(worlds, tmp_path) as edge:
        prepare(edge, "blog", "billing")
        for line in (
            "billing -host billing.test -path /webhook -rate-limit 20/h",
            "blog -host blog.test",
            "blog -host blog.test -path /admin -jwt-provider p",
            "blog -host blog.test -path /admin/export -rate-limit 100/s",
        ):
            assert services(edge, f"publish {line}") == 0
        assert edge.request("https://blog.test/admin/export").status == 401
        assert edge.request("https://blog.test/admin/export", bearer("p")).status == 200

        edge.configure("service-resolver", "blog", Redirect={"Service": "billing"})
        edge.wait_for(500, "https://blog.test/webhook")
        assert edge.request("https://billing.test/webhook/a%2Fb").echo["name"] == "billing"

        # A route of the operator follows the redirect, within the intention and the limit.
        edge.route("own", "blog", on="https", Hostnames=["www.test"])
        edge.wait_for(403, "https://www.test/")
        for path in ("/refund", "/webhook/../refund", "/webhooks"):
            assert edge.request(f"https://www.test{path}", method="POST").status == 403
        assert 429 in {edge.request("https://www.test/webhook").status for _ in range(21)}


def test_visitors_reach_only_what_was_published_on_their_route(
    worlds: Worlds, tmp_path: Path
) -> None:
    with running_edge(worlds, tmp_path) as edge:
        prepare(edge, "blog", "portal", "wiki")
        assert services(edge, "publish blog -host blog.test") == 0
        assert services(edge, "publish portal -host portal.test -jwt-provider p") == 0

        lead(edge, "blog", wiki="wiki")
        edge.wait_for(500, "https://blog.test/wiki")
        assert edge.request("https://blog.test/").echo["name"] == "blog"
        assert services(edge, "publish blog -host blog.test") == 1

        lead(edge, "portal", wiki="wiki")
        edge.wait_for(500, "https://portal.test/wiki", headers=bearer("p"))
        assert services(edge, "publish portal -host portal.test -jwt-provider p -force") == 0
        assert edge.request("https://portal.test/wiki", bearer("p")).echo["name"] == "wiki"
        assert edge.request("https://portal.test/wiki").status == 401
        assert edge.request("https://blog.test/wiki").status == 500


def test_a_site_keeps_working_but_does_not_fail_over_to_an_unpublished_service(
    worlds: Worlds, tmp_path: Path
) -> None:
    with running_edge(worlds, tmp_path) as edge:
        prepare(edge, "wiki")
        blog = edge.backend("blog")
        assert services(edge, "publish blog -host www.test") == 0
        edge.configure("service-resolver", "blog", Failover={"*": {"Service": "wiki"}})
        edge.route("own", "blog", on="https", Hostnames=["wiki.test"])
        edge.wait_for(200, "https://wiki.test/")
        assert edge.wait_for(200, "https://www.test/").echo["name"] == "blog"

        edge.mesh.remove(blog)
        until(lambda: edge.wait_for(200, "https://wiki.test/").echo["name"] == "wiki", accept=bool)
        edge.wait_for(503, "https://www.test/")
        assert services(edge, "publish blog -host www.test -force") == 0
        assert edge.request("https://www.test/").echo["name"] == "wiki"


def test_a_stream_ends_with_its_route_and_those_of_other_services_stay(
    worlds: Worlds, tmp_path: Path
) -> None:
    with running_edge(worlds, tmp_path) as edge:
        prepare(edge, "blog", "wiki")
        assert services(edge, "publish blog -host blog.test -host www.test") == 0
        assert services(edge, "publish wiki -host wiki.test") == 0
        with (
            closing(edge.connect("https://www.test/")) as ended,
            closing(edge.connect("https://wiki.test/")) as other,
        ):
            for connection in (ended, other):
                connection.request("GET", "/", headers={"x-respond-after-ms": "20000"})
            assert edge.request("https://www.test/").status == 200
            assert services(edge, "unpublish blog -host www.test") == 0
            assert ended.getresponse().status == 503
            assert other.getresponse().status == 200
        edge.wait_for(200, "https://blog.test/")
