"""A real Envoy with every type of resource: sent, changed and removed without a failed request."""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.xds import subscriptions
from tests.interop.envoy_support import HandSource, control_plane, envoy_binary, running_envoy
from tests.support.certs import TestAuthority
from tests.support.made_up_proxy import https_proxy
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]


@contextlib.asynccontextmanager
async def backend(name: str) -> AsyncIterator[ClusterEndpoint]:
    """An HTTP server that answers every request with its name."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while await reader.readuntil(b"\r\n\r\n"):
                length = f"Content-Length: {len(name)}"
                writer.write(f"HTTP/1.1 200 OK\r\n{length}\r\n\r\n{name}".encode())
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1")
    async with server:
        yield ClusterEndpoint(*server.sockets[0].getsockname())


async def identify(address: tuple[str, int], context: ssl.SSLContext) -> tuple[str, str]:
    """Returns the identity in the certificate at `address`, and the name of the application behind it."""
    async with asyncio.timeout(60):
        reader, writer = await asyncio.open_connection(
            *address, ssl=context, server_hostname="web.example"
        )
        writer.write(b"GET / HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n")
        text = (await reader.read()).decode()
        certificate = writer.get_extra_info("peercert")
        writer.close()
    return certificate["subject"][0][0][1], text.rpartition("\r\n\r\n")[2]


def sent(records: list[logging.LogRecord]) -> list[tuple[str, int, int]]:
    """What went to Envoy, in this order: the type, how many resources, how many removals."""
    pushes = [r.args for r in records if "removals of" in str(r.msg) and isinstance(r.args, tuple)]
    return [(str(url).rpartition(".")[2], new, gone) for _, new, gone, url in pushes]  # type: ignore[misc]


async def test_requests_succeed_while_everything_behind_the_listener_is_replaced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriptions, "ENTRANCE_WAIT_S_MAX", 60.0)  # on a busy machine, too
    envoy_binary()
    authority = TestAuthority(tmp_path)
    old, new = (authority.issue(name, [name, "web.example"]) for name in ("old", "new"))
    context = ssl.create_default_context(cafile=authority.ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    address = ("127.0.0.1", free_port("127.0.0.1"))
    responses: list[tuple[str, str]] = []
    enough = asyncio.Event()

    async def request_repeatedly() -> None:
        while not enough.is_set():
            responses.append(await identify(address, context))

    with caplog.at_level(logging.DEBUG, "proconsul.envoy"):
        source = HandSource()
        plane = await control_plane(source)
        async with (
            backend("a") as a,
            backend("b") as b,
            running_envoy("web", plane.ports[0], tmp_path) as envoy,
        ):
            source.set("web", https_proxy(address, "a", a, old))
            await envoy.ready()
            requesting = asyncio.ensure_future(request_repeatedly())
            await eventually(lambda: ("old", "a") in responses, "an answer", interval_s=0.01)
            start = sent(caplog.records)
            assert start[:3] == [
                ("Cluster", 1, 0),
                ("ClusterLoadAssignment", 1, 0),
                ("Listener", 1, 0),
            ]
            assert set(start[3:]) == {("Secret", 1, 0), ("RouteConfiguration", 1, 0)}

            caplog.clear()
            source.set("web", https_proxy(address, "b", b, new))
            await eventually(
                lambda: ("new", "b") in responses, "an answer of the other backend", interval_s=0.01
            )
            await eventually(
                lambda: ("Cluster", 0, 1) in sent(caplog.records), "the removal", interval_s=0.01
            )
            assert sent(caplog.records) == [
                ("Cluster", 1, 0),
                ("Secret", 1, 0),
                ("ClusterLoadAssignment", 1, 0),
                ("RouteConfiguration", 1, 0),
                ("Cluster", 0, 1),
            ]
            count = len(responses)
            await eventually(
                lambda: len(responses) > count + 20, "answers after the removal", interval_s=0.01
            )
            assert responses[-1] == ("new", "b")
            enough.set()
            await requesting

            caplog.clear()
            source.set("web", ResourceSet())
            await eventually(
                lambda: len(sent(caplog.records)) == 2, "two removals", interval_s=0.01
            )
            assert sent(caplog.records) == [("Listener", 0, 1), ("Cluster", 0, 1)]
            await envoy.shows("/listeners", "entrance", is_present=False)
            assert plane.shared.refusals == 0
        await plane.stop()
