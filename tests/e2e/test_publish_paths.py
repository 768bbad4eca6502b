"""What visitors reach through a real edge after `services publish -path` (ADR 73)."""

from __future__ import annotations

from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import HTTP_PORT, HTTPS_PORT, listener, running_edge
from tests.support.edge_routes import bearer, provider

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


def test_neither_a_narrower_path_nor_a_redirect_opens_a_page(
    worlds: Worlds, tmp_path: Path
) -> None:
    with running_edge(worlds, tmp_path) as edge:
        for name in ("blog", "billing"):
            edge.backend(name)
            edge.delete("service-intentions", name)
        edge.configure("jwt-provider", "p", **provider("p"))
        certificate = edge.certificate("all", "blog.test", "billing.test")
        edge.listen(listener("http", HTTP_PORT), listener("https", HTTPS_PORT, certificate))
        world = edge.mesh.world
        for line in (
            "billing -host billing.test -path /webhook -rate-limit 20/h",
            "blog -host blog.test",
            "blog -host blog.test -path /admin -jwt-provider p",
            "blog -host blog.test -path /admin/export -rate-limit 100/s",
        ):
            flags = [
                f"-http-addr={world.url(edge.host)}",
                f"-token={world.spec.acl.master}",
                "-wait=30s",
            ]
            assert main(["services", "publish", *flags, *line.split()]) == 0
        assert edge.request("https://blog.test/admin/export").status == 401
        assert edge.request("https://blog.test/admin/export", bearer("p")).status == 200

        edge.configure("service-resolver", "blog", Redirect={"Service": "billing"})
        edge.wait_for(403, "https://blog.test/")
        for path in ("/refund", "/webhook/../refund", "/webhooks"):
            assert edge.request(f"https://blog.test{path}", method="POST").status == 403
        assert edge.request("https://billing.test/webhook/a%2Fb").echo["name"] == "billing"
        assert 429 in {edge.request("https://blog.test/webhook").status for _ in range(21)}
