"""The targets of checks cannot hold up the rest of the agent."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from proconsul.agent.checks import network
from proconsul.agent.checks.network import ProbeError, http_probe, tcp_probe
from proconsul.net import outbound as probe_connections
from proconsul.runtime.workers import load


async def test_lookups_that_hang_leave_the_agents_threads_free(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    free = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: free.wait(20))
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    try:
        with pytest.raises(ProbeError, match="i/o timeout"):
            await tcp_probe("slow.example", 80, 0.01)
        await asyncio.wait_for(asyncio.to_thread(int), 10)
    finally:
        free.set()


async def test_a_slow_import_does_not_use_up_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    await load("proconsul.net.http.client")
    importing = asyncio.ensure_future(asyncio.sleep(0.6))
    for module in ("agent.checks.network", "net.http.fetch"):
        monkeypatch.setattr(f"proconsul.{module}.load", lambda _: importing)
    with pytest.raises(ProbeError, match="connection refused"):
        await http_probe("http://127.0.0.1:1/", timeout_s=0.5)


async def test_the_next_address_of_a_name_is_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [(0, 0, 0, "", (address, 0)) for address in ("127.0.0.2", "127.0.0.1")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        await tcp_probe("two.example", listener.getsockname()[1], 10)


async def test_the_systems_authorities_are_read_only_for_https_and_on_a_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    threads: list[threading.Thread] = []

    def load() -> list[str]:
        threads.append(threading.current_thread())
        return []

    monkeypatch.setattr("proconsul.net.trust.system_authorities", load)
    monkeypatch.setattr(probe_connections, "_context", probe_connections._context.__wrapped__)
    for scheme, count in (("http", 0), ("https", 1)):
        with pytest.raises(ProbeError):
            await http_probe(f"{scheme}://127.0.0.1:1/")
        assert len(threads) == count
    assert threading.main_thread() not in threads


async def test_a_proxy_that_accepts_nothing_is_critical(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "PROXY_REACTION_S", 0.01)
    with (
        socket.create_server(("127.0.0.1", 0)) as frozen,
        pytest.raises(ProbeError, match="it hangs"),
    ):
        await network.proxy_probe("127.0.0.1", frozen.getsockname()[1], 10)
