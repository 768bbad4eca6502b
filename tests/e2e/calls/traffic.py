"""Numbered requests of every protocol on every path, from one thread.

Requests start at a steady rate whether or not earlier ones have ended, so a hanging call hides nothing.
"""

import asyncio
import itertools
import random
import time
from collections.abc import AsyncIterator, Coroutine, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

from tests.e2e.calls import wire
from tests.e2e.calls.clients import Client
from tests.e2e.calls.plan import KINDS, REQUESTS
from tests.e2e.calls.verdict import Call

INTERVAL_S = 2.0
IDLE_CONNECTIONS = 3
type Flow = tuple[str, str]
"""A path and a protocol."""
_SENDERS = {
    "HTTP/1": Client.http1,
    "HTTP/2": Client.http2,
    "gRPC call": Client.grpc,
    "new TCP": Client.new_tcp,
}
_OPENERS = {
    "gRPC stream": Client.grpc_stream,
    "WebSocket": Client.websocket,
    "busy TCP": Client.tcp,
    "idle TCP": Client.tcp,
}
_numbers = itertools.count(1)


class Traffic:
    def __init__(
        self, ports: Mapping[Flow, tuple[str, int]], timeout_s: float, slow_s: float
    ) -> None:
        """`ports` has the network namespace and the local port of each flow."""
        self.calls: list[Call] = []
        self.not_working = set(ports)
        """The flows whose latest call did not succeed."""
        self.backoff_until = 0.0
        """Until this time, an open connection may be waiting for TCP's next retransmission."""
        self._clients = {flow: Client(*port, self._spawn_reader) for flow, port in ports.items()}
        self._timeout_s = timeout_s
        self._slow_s = slow_s
        self._loop = asyncio.SelectorEventLoop()
        self._stopping = asyncio.Event()
        self._readers = asyncio.TaskGroup()
        self._senders = asyncio.TaskGroup()
        self._unlimited: set[asyncio.Timeout] = set()

    @contextmanager
    def running(self) -> Iterator[None]:
        """At the end, it tries each long-lived connection once more, and waits for all calls."""
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(self._loop.run_until_complete, self._run())
            try:
                yield
            finally:
                self._loop.call_soon_threadsafe(self._stopping.set)
                done.result()
                self._loop.close()

    def burst(self, kind: str, count: int) -> None:
        """Adds this many requests to each flow of HTTP, 20 a second."""

        def send() -> None:
            for path, protocol in self._clients:
                if protocol.startswith("HTTP"):
                    self._senders.create_task(self._request((path, protocol), kind))

        for _ in range(count):
            self._loop.call_soon_threadsafe(send)
            time.sleep(0.05)

    def _spawn_reader(self, reader: Coroutine[Any, Any, None]) -> None:
        self._readers.create_task(reader)

    async def _run(self) -> None:
        async with self._readers:
            async with self._senders:
                for flow in self._clients:
                    send = self._send_requests if flow[1] in REQUESTS else self._keep_connected
                    for _ in range(IDLE_CONNECTIONS if flow[1] == "idle TCP" else 1):
                        self._senders.create_task(send(flow))
                await self._stopping.wait()
                for limit in self._unlimited:
                    limit.reschedule(self._last_deadline())
            for client in self._clients.values():
                client.close()
        await asyncio.sleep(0)  # transports close their sockets in the next iteration

    async def _send_requests(self, flow: Flow) -> None:
        kinds = itertools.cycle(KINDS)
        await self._pause(random.uniform(0, INTERVAL_S))
        while not self._stopping.is_set():
            self._senders.create_task(self._request(flow, next(kinds)))
            # Two flows in lockstep would each stay on one instance of a round robin.
            await self._pause(INTERVAL_S * random.uniform(0.5, 1.5))

    async def _request(self, flow: Flow, kind: str) -> None:
        delay_s = self._slow_s if kind == "slow" else 0
        async with self._call(flow, kind, delay_s) as call:
            request = wire.message(call.number, delay_s, kind)
            _accept(call, await _SENDERS[call.protocol](self._clients[flow], kind, request))

    async def _keep_connected(self, flow: Flow) -> None:
        await self._pause(random.uniform(0, INTERVAL_S))
        while not self._stopping.is_set():
            async with AsyncExitStack() as stack:
                async with self._call(flow, "opening") as call:
                    exchange = await stack.enter_async_context(
                        _OPENERS[flow[1]](self._clients[flow])
                    )
                    _accept(call, await exchange(wire.message(call.number, 0, call.kind)))
                while not (call.error or self._stopping.is_set()):
                    await self._pause(None if call.protocol == "idle TCP" else INTERVAL_S)
                    async with self._call(flow, "message", connected_to=call.instance) as call:
                        _accept(call, await exchange(wire.message(call.number, 0, call.kind)))
            await self._pause(INTERVAL_S)

    @asynccontextmanager
    async def _call(
        self, flow: Flow, kind: str, delay_s: float = 0, connected_to: str = ""
    ) -> AsyncIterator[Call]:
        """Records a call and its error. An open connection may stall for as long as the event lasts."""
        call = Call(
            next(_numbers),
            *flow,
            kind,
            time.monotonic(),
            delay_s=delay_s,
            connected_to=connected_to,
        )
        self.calls.append(call)
        limit = asyncio.timeout(self._timeout_s + delay_s)
        try:
            async with limit:
                if connected_to and self._stopping.is_set():
                    limit.reschedule(self._last_deadline())
                elif connected_to:
                    limit.reschedule(None)
                    self._unlimited.add(limit)
                yield call
            self.not_working.discard(flow)
        except wire.BROKEN as error:
            call.error = "closed" if isinstance(error, EOFError) else str(error) or "timed out"
            self.not_working.add(flow)
        finally:
            self._unlimited.discard(limit)
            call.ended = time.monotonic()

    def _last_deadline(self) -> float:
        """Returns when an open connection counts as cut, once the event has ended."""
        return max(self._loop.time(), self.backoff_until) + self._timeout_s

    async def _pause(self, seconds: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._stopping.wait()


def _accept(call: Call, response: bytes) -> None:
    number, _, instance = response.decode(errors="replace").strip().partition(" ")
    if number != str(call.number):
        raise ConnectionError(f"the response is {number} {instance}")
    call.instance = instance
