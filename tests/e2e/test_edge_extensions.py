"""Envoy extensions in a real API gateway, with ACLs."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, HTTPS_PORT, listener, running_edge
from tests.interop.agent_support import until
from tests.interop.extension_support import Callees
from tests.interop.test_envoy_sidecars import status_on
from tests.support.extension_entries import authz, lua

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


def test_a_gateway_runs_a_script_and_asks_authorizers(worlds: Worlds, tmp_path: Path) -> None:
    with running_edge(worlds, tmp_path) as edge, ExitStack() as stack:
        edge.backend("web")
        edge.route("all", "web")
        edge.listen(
            listener("http", HTTP_PORT),
            listener("https", HTTPS_PORT, edge.certificate("a", "a.test")),
        )
        edge.wait_for(200, "https://a.test/secret")
        unchecked = stack.enter_context(closing(edge.connect("https://a.test/")))
        assert status_on(unchecked, "/secret") == 200
        local = {"URI": f"127.0.0.1:{Callees(stack).grpc_port}", "Timeout": "20s"}
        extensions = [
            lua(
                'call:headers():add("x-script", "1")', ProxyType="api-gateway", Listener="outbound"
            ),
            authz("Grpc", local, ProxyType="api-gateway", InsertOptions={"Location": "First"}),
            authz("Http", {"Service": {"Name": "web"}, "Timeout": "20s"}, ProxyType="api-gateway"),
        ]
        edge.configure("service-defaults", GATEWAY, EnvoyExtensions=extensions)
        for site in ("http://a.test/", "https://a.test/"):
            edge.wait_for(402, f"{site}secret")
            assert edge.wait_for(200, site).echo["headers"]["x-script"] == "1"
            assert edge.request(f"{site}x/../secret").status == 403
        until(lambda: status_on(unchecked, "/secret") == 0)
        assert set(edge.admin.stats("update_rejected").values()) == {0}
