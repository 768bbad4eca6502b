"""A real Envoy accepts every mutation of a route, and every type of key, that passes our validation."""

import ssl
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.tls_options import CIPHER_SUITES
from proconsul.testing.worlds import Worlds
from proconsul.util.errors import ProconsulError
from tests.e2e.edge_site import HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.interop.agent_support import until
from tests.support.edge_samples import HEADERS, HTTP_ROUTE, inline_certificate, mutations

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(300)]

LATER_FILTERS = {
    "RetryFilter": {"NumRetries": 2, "RetryOn": ["5xx"], "RetryOnStatusCodes": [503]},
    "TimeoutFilter": {"RequestTimeout": "8760h", "IdleTimeout": "1ms"},
}


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    with running_edge(worlds, tmp_path_factory.mktemp("edge")) as edge:
        edge.configure("proxy-defaults", "global", Config={"protocol": "http"})
        yield edge
        assert set(edge.admin.stats("update_rejected").values()) == {0}


def is_valid(rule: dict[str, Any]) -> bool:
    try:
        from_map(HTTP_ROUTE | {"Rules": [rule]}).normalize().validate()
    except ProconsulError:
        return False
    return True


def test_envoy_takes_all_valid_mutations_of_a_rule(edge: EdgeSite) -> None:
    (rule,) = HTTP_ROUTE["Rules"]
    rule = rule | {
        "Filters": rule["Filters"] | LATER_FILTERS,
        "ResponseFilters": {"Headers": HEADERS},
    }
    valid = [changed for _, changed in mutations(rule) if is_valid(changed)]
    assert len(valid) > 200
    edge.route("all", Rules=[rule, *valid])
    edge.listen(listener("http", HTTP_PORT))
    edge.wait_for(503, "http://a.test/r")  # A route that cannot be translated gives 500.


def test_envoy_serves_each_type_of_key(edge: EdgeSite) -> None:
    def is_served(pem: str) -> bool:
        return ssl.get_server_certificate((edge.address, HTTPS_PORT), timeout=10) == pem

    tls = {"Certificates": [{"Name": "shop"}], "CipherSuites": list(CIPHER_SUITES)}
    edge.listen(listener("https", HTTPS_PORT, TLS=tls))
    curves = ec.SECP256R1(), ec.SECP384R1(), ec.SECP521R1()
    for key in (*map(ec.generate_private_key, curves), rsa.generate_private_key(65537, 2048)):
        entry = inline_certificate(key)
        edge.mesh.primary.put("/v1/config", entry)
        until(partial(is_served, entry["Certificate"]))
