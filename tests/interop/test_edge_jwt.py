"""A real Envoy demands the JWTs of an API gateway's routes and listeners."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.interop.edge_router import EdgeRouter, edge_router
from tests.support.edge_routes import bearer, gateway, key_set, provider, route, rule, token_of

pytestmark = [pytest.mark.peer, pytest.mark.ci]

OPEN = route("open", rule("/", "b"))


@pytest.fixture
async def edge(tmp_path: Path) -> AsyncIterator[EdgeRouter]:
    async with edge_router(tmp_path) as router:
        yield router


async def test_a_new_requirement_applies_to_an_open_connection(edge: EdgeRouter) -> None:
    await edge.configure(OPEN, route("r", rule("/admin")))
    assert (await edge.call("/admin")).service == "a"
    await edge.configure(
        OPEN,
        route("r", rule("/admin", JWT=token_of("p", role="admin")), rule("/q", JWT=token_of("q"))),
        provider("p"),
        provider("q"),
        {"Kind": "route-policy", "Name": "r", "CORS": {"AllowOrigins": ["*"]}},
    )
    edge.received.clear()
    for headers, status in (
        ({}, 401),
        (bearer("p", role="admin", exp=1), 401),
        (bearer("q", role="admin"), 401),
        (bearer("q", role="admin", iss="p"), 401),
        (bearer("p", role="guest"), 403),
    ):
        call = await edge.call("/admin", {"origin": "https://a.test", **headers})
        assert call.status == status
        assert "access-control-allow-origin" in call.response_headers
    preflight = {"origin": "https://a.test", "access-control-request-method": "GET"}
    assert (await edge.call("/admin", preflight, "OPTIONS")).status == 200
    assert (await edge.call("/admin", {"origin": "https://a.test"}, "OPTIONS")).status == 401
    assert not edge.received
    assert (await edge.call("/admin", bearer("p", role="admin"))).service == "a"
    assert "authorization" in (await edge.call("/", bearer("p"))).headers


async def test_a_broken_protected_route_denies_and_leaves_the_others_alone(
    edge: EdgeRouter,
) -> None:
    needed = token_of("p")
    await edge.configure(
        OPEN,
        provider("p"),
        route("missing", rule("/missing", JWT=token_of("q"))),
        route("backend", rule("/backend", "invalid", JWT=needed)),
        route("header", rule("/header", JWT=needed, Headers=[{"Set": {"x": "%WRONG%"}}])),
        route("regex", rule("/admin/(", match="regex", JWT=needed), Hostnames=["a.test"]),
    )
    edge.received.clear()
    assert (await edge.call("/missing", bearer("q"))).status == 403
    assert (await edge.call("/backend")).status == 500
    assert (await edge.call("/header")).status == 500
    assert (await edge.call("/admin/x", {"host": "a.test"})).status == 500
    assert not edge.received
    assert (await edge.call("/")).service == "b"


@pytest.mark.nightly
async def test_a_listener_has_a_default_and_an_override(edge: EdgeRouter) -> None:
    listener = {
        "Default": {"JWT": token_of("p", role="user")},
        "Override": {"JWT": token_of("p", org="us")},
    }
    own = token_of("p", role="admin", org="them")
    await edge.configure(
        gateway(listener), provider("p"), OPEN, route("r", rule("/admin", JWT=own))
    )
    allowed = {
        (path, role, org)
        for path in ("/", "/admin")
        for role in ("user", "admin")
        for org in ("us", "them")
        if (await edge.call(path, bearer("p", role=role, org=org))).service
    }
    assert allowed == {("/", "user", "us"), ("/admin", "admin", "us")}


@pytest.mark.nightly
async def test_a_client_cannot_forge_the_payload_of_any_provider(edge: EdgeRouter) -> None:
    either = route("r", rule("/either", JWT=token_of("p", "q")))
    await edge.configure(OPEN, either, provider("p"), provider("q"))
    forged = {"payload-p": "forged", "payload-q": "forged"}
    assert "forged" not in str((await edge.call("/", forged)).headers)
    for name in "pq":
        call = await edge.call("/either", bearer(name) | forged)
        assert f"payload-{name}" in call.headers
        assert "forged" not in str(call.headers)


@pytest.mark.nightly
async def test_unreadable_keys_leave_open_routes_and_remote_keys_working(edge: EdgeRouter) -> None:
    async def serve_keys(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + key_set("q"))
        writer.close()

    async with await asyncio.start_server(serve_keys, "127.0.0.1") as server:
        await edge.configure(
            OPEN,
            route("r", rule("/p", JWT=token_of("p")), rule("/q", JWT=token_of("q"))),
            provider("p", Local={"Filename": "/nonexistent"}),
            provider(
                "q", Remote={"URI": f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"}
            ),
            may_reject=True,
        )
        assert (await edge.call("/p", bearer("p"))).status == 401
        assert (await edge.call("/q", bearer("q"))).service == "a"
        assert (await edge.call("/")).service == "b"
