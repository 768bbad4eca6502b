"""A foreign web page cannot make a browser change anything."""

import pytest

from tests.support.http_requests import make, send_request

EVIL = "https://evil.example"


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": EVIL},
        {"origin": "null"},
        {"origin": "http://agent:3000"},
        {"sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "same-site"},
    ],
)
async def test_no_route_takes_a_write_from_another_origin(headers: dict[str, str]) -> None:
    api, agent = make()
    writes = [
        (method, path)
        for path, route in api._routes.items()
        for method in set(route.methods) - {"GET", "HEAD", "OPTIONS"}
    ]
    assert ("POST", "/v1/connect/intentions") in writes
    for method, path in (
        *writes,
        ("GET", "/v1/agent/connect/ca/leaf/web"),
        ("GET", "/v1/snapshot"),
    ):
        response = await send_request(api, method, path, "{}", host="agent:8500", **headers)
        assert (response.status, response.body[:12]) == (403, b"Cross-origin"), path
    assert not agent.calls


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"origin": "http://agent:8500"},
        {"origin": "https://proxy", "sec_fetch_site": "same-origin"},
        {"origin": "http://proxy", "x_forwarded_host": "proxy"},
        {"origin": "https://admitted", "sec_fetch_site": "cross-site"},
    ],
)
async def test_programs_the_console_and_admitted_pages_may_write(headers: dict[str, str]) -> None:
    api, _ = make(response_headers={"Access-Control-Allow-Origin": "https://admitted"})
    assert (
        await send_request(api, "PUT", "/v1/kv/a", "1", host="agent:8500", **headers)
    ).status == 200


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Access-Control-Allow-Origin": "*"}, 200),
        ({"access-control-allow-origin": EVIL.upper()}, 200),
        ({"Access-Control-Allow-Origin": "https://admitted"}, 403),
        ({"Access-Control-Allow-Headers": "*"}, 403),
    ],
)
async def test_only_the_cors_header_with_its_origin_or_a_wildcard_admits_a_page(
    headers: dict[str, str], status: int
) -> None:
    api, _ = make(response_headers=headers)
    assert (await send_request(api, "PUT", "/v1/kv/a", "1", origin=EVIL)).status == status
