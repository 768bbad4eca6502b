"""The metrics proxy in front of a hostile backend. tests/e2e/test_console.py has a real Prometheus."""

import asyncio
import json
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.config.errors import SettingError
from proconsul.config.load import load_config
from proconsul.config.reload import reloadable
from proconsul.domain.acl.authorizer import authorizer
from proconsul.domain.acl.parsing import parse_rules
from proconsul.interfaces.http import metrics_proxy
from proconsul.net.http import Response
from proconsul.settings.agent import AgentConfig
from tests.support.http_requests import make, send_request

NODES = 'node_prefix "" { policy = "read" }\n'
SERVICES = 'service_prefix "" { policy = "read" }\n'
JSON = b"Content-Type: application/json\r\n"
OK = b"HTTP/1.1 200 OK\r\n"
CREDENTIALS = 'add_headers = [{ name = "Authorization", value = "secret" }]'


def configured(proxy: str, provider: str = "prometheus") -> AgentConfig:
    text = f"ui_config {{ metrics_provider = {json.dumps(provider)} metrics_proxy {{ {proxy} }} }}"
    return load_config(("-dev", "-node=n1", f"-hcl={text}")).config


async def proxied(
    target: str = "api/v1/query",
    reply: bytes | None = OK + JSON + b"\r\n{}",
    *,
    rules: str = NODES + SERVICES,
    provider: str = "prometheus",
    more: str = "",
) -> tuple[Response, list[bytes]]:
    """Returns the agent's response and the requests that the backend got. Without `reply`, it hangs."""
    received: list[bytes] = []

    async def backend(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # A short time limit may end before the request is sent.
        with closing(writer), suppress(asyncio.IncompleteReadError):
            received.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(reply or await reader.read())

    async def permissions(_token: str) -> Any:
        return authorizer([parse_rules(rules)], default_allow=False)

    async with await asyncio.start_server(backend, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/base/"
        settings = configured(f'base_url = "{url}" {CREDENTIALS} {more}', provider).ui_metrics
        api, agent = make(ui_enabled=True, ui_metrics=settings)
        agent.access = SimpleNamespace(authorizer=permissions, is_secret=lambda _: False)
        private = dict.fromkeys(("x_consul_token", "authorization", "cookie"), "private")
        response = await send_request(
            api, "GET", f"/v1/internal/ui/metrics-proxy/{target}", **private
        )
    return response, received


async def test_only_the_query_and_the_configured_headers_reach_the_backend() -> None:
    response, (request,) = await proxied("api/v1/query?query=a%2Bb%0D%0A+c")
    assert (response.status, response.body) == (200, b"{}")
    assert request.startswith(b"GET /base/api/v1/query?query=a%2Bb%0D%0A+c HTTP/1.1\r\n")
    assert b"authorization: secret" in request
    assert b"private" not in request


@pytest.mark.parametrize("query", ["token=t", "a=1;token=t", "%74oken=t"])
async def test_a_token_in_the_query_is_refused(query: str) -> None:
    response, received = await proxied(f"api/v1/query?{query}")
    assert (response.status, received) == (500 if ";" in query else 400, [])


@pytest.mark.parametrize(
    "rules", ["", NODES, SERVICES, NODES + SERVICES + 'service "hr" { policy = "deny" }']
)
async def test_the_token_must_read_all_nodes_and_services(rules: str) -> None:
    response, received = await proxied(rules=rules)
    assert (response.status, received) == (403, [])


async def test_only_allowed_paths_are_forwarded() -> None:
    assert (await proxied("api/v1/query_range"))[0].status == 200
    assert (await proxied("api/v1/status/config"))[0].status == 403
    assert (await proxied("own", more='path_allowlist = ["/base/own"]'))[0].status == 200
    assert (await proxied(more='path_allowlist = ["/base/own"]'))[0].status == 403
    assert (await proxied("anything", provider=""))[0].status == 200


@pytest.mark.parametrize(
    "path",
    [
        "../x",
        "a/../x",
        "..%2Fx",
        "%2e%2e",
        "%252e%252e/x",
        "..;/x",
        "..%5Cx",
        "%2Fx",
        "x%3Fy",
        "x%0A",
    ],
)
async def test_no_path_leaves_the_base_even_without_an_allowlist(path: str) -> None:
    assert (await proxied(path, provider=""))[1] == []


@pytest.mark.parametrize(
    "reply",
    [
        b"HTTP/1.1 302 Found\r\nLocation: /secret\r\n\r\n",
        b"HTTP/1.1 401 No\r\n" + JSON + b'\r\n"secret is wrong"',
        b"HTTP/1.1 500 Oops\r\n\r\nauthorization: secret",
        b"HTTP/1.1 999 What\r\n" + JSON + b"\r\n{}",
        b"authorization: secret\r\n\r\n",
        OK + b"Content-Length: 99\r\n\r\nshort",
        OK + b"\r\n" + b"long" * 100,
    ],
)
async def test_a_broken_backend_is_a_bad_gateway(
    reply: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metrics_proxy, "RESPONSE_BYTES_MAX", 300)
    response, received = await proxied(reply=reply)
    assert (response.status, len(received)) == (502, 1)
    assert b"secret" not in response.head + response.body


async def test_a_silent_backend_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics_proxy, "TIMEOUT_S", 0.1)
    assert (await proxied(reply=None))[0].status == 504


async def test_the_error_of_a_query_and_a_large_result_are_passed_on() -> None:
    assert (await proxied(reply=b"HTTP/1.1 422 No\r\n" + JSON + b"\r\n{}"))[0].status == 422
    assert len((await proxied(reply=OK + b"\r\n" + bytes(2 << 20)))[0].body) == 2 << 20


async def test_the_backend_cannot_serve_a_page_or_set_a_cookie() -> None:
    head = (await proxied(reply=OK + b"Content-Type: text/html\r\nSet-Cookie: a=b\r\n\r\n<p>"))[
        0
    ].head
    assert b"text/plain" in head
    assert b"nosniff" in head
    assert b"Cookie" not in head


@pytest.mark.parametrize(
    "proxy",
    [
        'base_url = "prometheus:9090"',
        'base_url = "http://user:secret@host"',
        'base_url = "http://host:port"',
        'base_url = "http://host?key=secret"',
        'path_allowlist = ["api"]',
        'add_headers = [{ value = "secret" }]',
        'add_headers = [{ name = "A", value = "secret\\nB: c" }]',
        'add_headers = [{ name = "Content-Length", value = "1" }]',
    ],
)
def test_bad_settings_are_refused_without_quoting_secrets(proxy: str) -> None:
    with pytest.raises(SettingError, match="metrics_proxy") as caught:
        configured(proxy)
    assert "secret" not in str(caught.value)


def test_the_settings_are_reloadable_and_hide_their_headers() -> None:
    new = configured(f'base_url = "https://host" {CREDENTIALS}')
    assert not reloadable(configured("", ""), new).needs_restart
    assert "secret" not in repr(new.ui_metrics)
