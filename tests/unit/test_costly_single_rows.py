"""A single proxy, check, root or stack may be so large that it needs steps of its own."""

from __future__ import annotations

import gzip
import hashlib
import json
from typing import Any

import pytest
from busiest_turn import Lines
from endpoint_support import ServerInMemory, registration
from http_asking import get, make
from msgspec.structs import replace

from proconsul.domain import catalog as c
from proconsul.domain import connect as ca
from proconsul.domain.base import encode
from proconsul.domain.golang.json import to_json
from proconsul.interfaces.http import views
from proconsul.rpc import methods
from proconsul.rpc.encoding import encode_steps
from proconsul.server.reads import RequestError
from proconsul.util.steps import run_to_completion
from proconsul.wire.pprof import Frame, profile_steps

WEB = c.NodeService(id="web", service="web", kind=c.CONNECT_PROXY)
LONG = "<" * 60_000
HEAVY_PROXIES = [
    c.ConnectProxyConfig(
        upstreams=[c.Upstream(destination_name="<" * 500, config={"a": 1.5})] * 1000
    ),
    c.ConnectProxyConfig(upstreams=[c.Upstream(local_bind_address=LONG * 2), c.Upstream()] * 7),
    c.ConnectProxyConfig(upstreams=[c.Upstream(config={str(n): "<" * 500 for n in range(1000)})]),
    c.ConnectProxyConfig(config={"text": LONG * 15}),
    c.ConnectProxyConfig(expose=c.ExposeConfig(True, [c.ExposePath(path="<" * 500)] * 1000)),
]


@pytest.mark.parametrize("proxy", HEAVY_PROXIES)
def test_an_agent_shows_a_heavy_proxy_in_portions(proxy: c.ConnectProxyConfig) -> None:
    api, agent = make()
    agent.local.add_service(replace(WEB, proxy=proxy))
    expected = to_json(views.agent_service(agent.local.service("web")))
    for path in ("services", "health/service/id/web", "health/service/name/web"):
        assert expected in b"".join(get(api, f"/v1/agent/{path}").chunks)
    shown = json.loads(b"".join(get(api, "/v1/agent/service/web").chunks))
    assert shown.pop("ContentHash") == hashlib.sha256(expected).hexdigest()[:16]
    assert shown == json.loads(expected)


def test_long_roots_are_shown_in_portions() -> None:
    api, agent = make()
    roots = [ca.CARoot(id=str(number), root_cert=LONG) for number in range(8)]
    agent.answers[methods.CONNECT_CA_ROOTS] = ca.IndexedCARoots(roots=roots)
    shown = json.loads(b"".join(get(api, "/v1/connect/ca/roots").chunks))
    assert [root["RootCert"] for root in shown["Roots"]] == [LONG] * 8


@pytest.mark.parametrize(
    "fields",
    [
        {"proxy": c.ConnectProxyConfig(destination_service_id=LONG)},
        {"proxy": c.ConnectProxyConfig(local_service_address=LONG)},
        {"proxy": c.ConnectProxyConfig(upstreams=[c.Upstream(local_bind_address=LONG)])},
        {"proxy": c.ConnectProxyConfig(upstreams=[c.Upstream(ingress_hosts=[LONG])])},
        {"proxy": c.ConnectProxyConfig(expose=c.ExposeConfig(paths=[c.ExposePath(protocol=LONG)]))},
        {"tagged_addresses": {str(n): c.ServiceAddress("x" * 50) for n in range(1000)}},
    ],
)
def test_all_long_parts_of_a_service_count_in_answers_by_rpc(fields: dict[str, Any]) -> None:
    answer = c.IndexedCheckServiceNodes(
        nodes=[c.CheckServiceNode(service=replace(WEB, **fields))] * 16
    )
    parts = run_to_completion(encode_steps(answer))
    assert max(map(len, parts)) < 256 * 1024
    assert b"".join(parts) == encode(answer)


@pytest.mark.parametrize("field", ["check_id", "service_id", "node"])
def test_names_that_are_not_ascii_are_limited_in_all_checks_together(field: str) -> None:
    check = replace(c.HealthCheck(check_id="up"), **{field: "İ" * 1000})
    with pytest.raises(RequestError, match="not ASCII: 100000 characters"):
        ServerInMemory().call(methods.CATALOG_REGISTER, registration(checks=[check] * 100))


def test_a_profile_has_a_step_for_each_stack_and_each_text() -> None:
    frames = [Frame(f"function{number}", "file", number) for number in range(4000)]
    samples = {tuple(frames[at : at + 20]): (1,) for at in range(0, 4000, 20)}

    def profile() -> Any:
        return profile_steps([("samples", "count")], samples, unix_ns=1)

    assert Lines().busiest_step(profile()) < 10_000
    assert b"function3999" in gzip.decompress(run_to_completion(profile()))
