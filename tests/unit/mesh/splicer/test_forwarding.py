"""A splicer behind an HTTP proxy, with real sockets. The tests play its Envoy."""

import asyncio
import json
import socket
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from proconsul.mesh.envoy.tunnels import loopback_hosts
from proconsul.mesh.splicer import copying, forwarding, protocol, sockets
from proconsul.mesh.splicer.budgets import new_budgets
from proconsul.mesh.splicer.main import Splicer
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer_plan import SERVICES_PORT, ProxiedGateway, RelayGateway, SplicerPlan
from proconsul.net import http_proxy
from proconsul.runtime.scope import TaskScope
from tests.support.connect_proxy import PASSED, WANTS_PASSWORD, connect_proxy
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="gateways need Linux")


@pytest.fixture
async def splicer(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Splicer]:
    monkeypatch.setattr(copying, "RESET_DELAY_S", 0)
    monkeypatch.setattr(forwarding, "RETRY_S", (0.01, 0.01))
    with closing(copying.Copier()) as copier:
        async with TaskScope("test") as scope:
            splicer = Splicer(scope, copier, new_budgets())
            yield splicer
            splicer.apply(SplicerPlan())


@pytest.fixture
def host(tmp_path: Path) -> str:
    return loopback_hosts(str(tmp_path), {"hub": ["hub"]})["hub"]


async def test_envoy_is_refused_until_the_file_has_a_password_that_works(
    splicer: Splicer, host: str, tmp_path: Path
) -> None:
    async def call() -> bytes | type[OSError]:
        try:
            with closing(await sockets.connect((host, SERVICES_PORT))) as connection:
                connection.send(b"hello")
                return await connection.read(99)
        except OSError as error:
            return type(error)

    async with connect_proxy() as proxy:
        (file := tmp_path / "proxy").write_text(proxy.url)
        splicer.apply(SplicerPlan(proxied=(ProxiedGateway("hub", host, "hq", 443, str(file)),)))
        assert await call() == proxy.greeting
        proxy.response = WANTS_PASSWORD
        await until(call, accept=lambda result: result is ConnectionRefusedError)
        await asyncio.sleep(0.1)
        assert len(proxy.requests) == 2
        file.write_text(f"ada:new@127.0.0.1:{proxy.port}")
        proxy.response = PASSED
        await until(call, accept=lambda result: result == proxy.greeting)
        assert "Basic YWRhOm5ldw==" in proxy.requests[-1]


async def test_one_failed_tunnel_refuses_no_other_call(
    splicer: Splicer, host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_tunnel = http_proxy.open_tunnel
    attempts = []
    may_go_on = asyncio.Event()

    async def fail_once(*arguments: Any) -> socket.socket:
        attempts.append(arguments)
        if len(attempts) == 1:
            raise http_proxy.ProxyError(http_proxy.ProxyFault.TARGET_SILENT, "HTTP 503")
        await may_go_on.wait()
        return await open_tunnel(*arguments[:2], None)

    monkeypatch.setattr(http_proxy, "open_tunnel", fail_once)
    async with connect_proxy() as proxy:
        (file := tmp_path / "proxy").write_text(proxy.url)
        splicer.apply(SplicerPlan(proxied=(ProxiedGateway("hub", host, "hq", 443, str(file)),)))
        with suppress(ConnectionResetError):
            (await sockets.connect((host, SERVICES_PORT))).close()
        await until(lambda: len(attempts) == 2)
        with closing(await sockets.connect((host, SERVICES_PORT))) as connection:
            may_go_on.set()
            connection.send(b"hello")
            assert await connection.read(99) == proxy.greeting


async def test_a_call_that_crosses_the_renewal_of_its_spare_arrives(
    splicer: Splicer, host: str
) -> None:
    dialled: asyncio.Queue[BareSocket] = asyncio.Queue()

    async def accept(connection: BareSocket) -> None:
        await connection.read(4096)
        dialled.put_nowait(connection)
        await asyncio.Event().wait()

    async def echo(call: BareSocket) -> None:
        call.send(await call.read(99))

    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        path = f"{directory}/hub"
        async with TaskScope("envoy") as scope:
            with (
                closing(sockets.BareListener(scope, path, accept)),
                closing(sockets.BareListener(scope, (host, SERVICES_PORT), echo)),
            ):
                gateway = RelayGateway("hub", path, "label", "hq", 443, host, spare_s_max=0.01)
                splicer.apply(SplicerPlan(relays=(gateway,)))
                (await dialled.get()).send(protocol.DIAL)
                spare = await dialled.get()
                assert await spare.read(1) == protocol.ACK
                frame = (2).to_bytes(protocol.LENGTH_BYTES) + b"hi"
                spare.send(protocol.START + frame)
                assert await spare.read_exactly(len(frame)) == frame


def test_a_plan_without_proxied_gateways_is_still_read() -> None:
    relay = ["hub", "/path", "label", "hq", 443, "127.128.0.1"]
    plan = SplicerPlan.decode(json.dumps([[], [relay]]).encode())
    assert plan == SplicerPlan(relays=(RelayGateway(*relay),))  # type: ignore[arg-type]


def test_the_limit_for_spares_keeps_its_position_after_the_reserved_field() -> None:
    row = ["hub", "/a", "label", "hq", 443, "127.0.0.2", "", 25.0]
    (relay,) = SplicerPlan.decode(json.dumps([[], [row]]).encode()).relays
    assert relay.spare_s_max == 25.0
