"""A peer may make a handshake expensive. The event loop continues, and other hosts are still served."""

import asyncio
import ssl
import threading
from collections.abc import Awaitable, Iterable
from pathlib import Path
from typing import cast

import pytest

from proconsul.net.tls import client_handshake, server_handshake
from proconsul.net.tls_handshake import (
    _THREADS_BY_LOOP,
    HELD_BYTES_MAX,
    HELD_RECORDS_MAX,
    STEPS_MAX,
    STEPS_OF_HOST_MAX,
    _HandshakeThread,
    handshake_step,
)
from tests.support.certs import TestAuthority, costly_hello
from tests.support.memory_stream import memory_pair
from tests.support.waiting import until

TIMEOUT_S = 10


class SlowServer:
    """Its handshakes block within OpenSSL until `released` is set."""

    def __init__(self, directory: Path) -> None:
        files = TestAuthority(directory).issue("agent", ["localhost"])
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(files.certificate, files.key)
        self.context.sni_callback = self._block
        self.entered = threading.Event()
        self.released = threading.Event()
        self.blocked_the_loop = False

    def _block(self, *_: object) -> None:
        self.entered.set()
        self.blocked_the_loop |= not self.released.wait(TIMEOUT_S)


async def test_the_loop_continues_while_openssl_computes(tmp_path: Path) -> None:
    server = SlowServer(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    near, far = memory_pair()
    deadline = asyncio.get_running_loop().time() + 3 * TIMEOUT_S
    accepting = asyncio.create_task(server_handshake(far, server.context, deadline=deadline))
    dialling = asyncio.create_task(client_handshake(near, context, deadline=deadline))
    await until(server.entered.is_set)
    server.released.set()
    await (await dialling).write(b"right behind the handshake")
    assert (await (await accepting).read()) == b"right behind the handshake"
    assert not server.blocked_the_loop


@pytest.mark.parametrize(("size", "held"), [(1, HELD_RECORDS_MAX), (HELD_BYTES_MAX, 1)])
async def test_reading_pauses_while_openssl_computes(
    size: int, held: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = SlowServer(tmp_path)
    pauses: list[None] = []
    near, far = memory_pair()
    monkeypatch.setattr(far, "pause_reading", lambda: pauses.append(None))
    deadline = asyncio.get_running_loop().time() + 3 * TIMEOUT_S
    accepting = asyncio.create_task(server_handshake(far, server.context, deadline=deadline))
    near.write_nowait(costly_hello())
    await until(server.entered.is_set)
    for _ in range(held):
        assert not pauses
        near.write_nowait(bytes(size))
    accepting.cancel()
    await asyncio.wait([accepting])
    server.released.set()
    assert pauses


async def queued_together(steps: Iterable[Awaitable[object]]) -> None:
    """Runs `steps`. The thread is busy until all have queued, so none ends before another arrives."""
    have_queued = threading.Event()
    thread = _HandshakeThread()
    _THREADS_BY_LOOP[asyncio.get_running_loop()] = thread
    thread.worker.post(have_queued.wait)
    running = asyncio.gather(*steps, return_exceptions=True)
    await asyncio.sleep(0)
    have_queued.set()
    await running


async def test_a_host_with_many_handshakes_does_not_keep_another_one_waiting() -> None:
    order: list[str] = []

    class Connection:
        def __init__(self, host: str) -> None:
            self.do_handshake = lambda: order.append(host)

    hosts = ["greedy"] * 50 + ["modest"]
    await queued_together(
        handshake_step(cast("ssl.SSLObject", Connection(host)), host) for host in hosts
    )
    assert order.index("modest") == STEPS_OF_HOST_MAX


class CountedConnection:
    """Notes itself in `steps` at each step of its handshake."""

    def __init__(self, steps: list[object]) -> None:
        self.do_handshake = lambda: steps.append(self)

    async def shake_hands(self, begin_by: float) -> None:
        for limit in (begin_by, None):
            await handshake_step(cast("ssl.SSLObject", self), str(id(self)), limit)


async def thundering_herd(size: int, queued_s: float) -> list[object]:
    steps: list[object] = []
    begin_by = asyncio.get_running_loop().time() + queued_s
    await queued_together(CountedConnection(steps).shake_hands(begin_by) for _ in range(size))
    return steps


async def test_a_handshake_that_has_begun_does_not_queue_behind_new_ones() -> None:
    steps = await thundering_herd(200, queued_s=TIMEOUT_S)
    assert len(steps) == 400
    assert steps.index(steps[0], 1) <= 2 * STEPS_MAX


async def test_a_handshake_that_was_queued_for_too_long_costs_nothing() -> None:
    assert len(await thundering_herd(200, queued_s=0)) == 2 * STEPS_MAX


async def test_a_new_hello_overtakes_the_backlog_of_its_host_and_late_ones_keep_no_slot() -> None:
    steps: list[object] = []
    now = asyncio.get_running_loop().time()
    herd = [cast("ssl.SSLObject", CountedConnection(steps)) for _ in range(50)]
    late = (handshake_step(row, "gateway", now) for row in herd[:25])
    timely = (handshake_step(row, "gateway", now + TIMEOUT_S) for row in herd[25:])
    await queued_together([*late, *timely])
    assert steps[STEPS_OF_HOST_MAX:] == herd[25:][::-1]
