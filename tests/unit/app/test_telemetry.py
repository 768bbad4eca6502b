"""Metrics arrive at statsd, DogStatsD and statsite as these understand them."""

import asyncio
import socket
from pathlib import Path
from typing import Any

import pytest

from proconsul.app import telemetry
from proconsul.settings.telemetry import Telemetry
from proconsul.telemetry import metrics_push
from proconsul.telemetry.metrics import Metrics


def _counted() -> Metrics:
    """One interval that is over."""
    now = [100.0]
    metrics = Metrics(lambda: now[0])
    metrics.gauge("consul.peers", 3)
    metrics.incr("consul.rpc.request", 2)
    metrics.incr("consul.rpc.request", 1)
    metrics.incr("consul.api", 1, (("method", "GET"), ("path", "a:b")))
    metrics.sample("consul.fsm.apply", 1.5)
    now[0] = 111.0
    metrics.incr("consul.of.the.next.interval")
    return metrics


def test_gauges_have_the_host_name_only_if_they_are_exported() -> None:
    assert not telemetry.metric_names(Telemetry()).host
    for sink in ({"prometheus_retention_time_s": 60}, {"statsd_address": "127.0.0.1:9"}):
        assert telemetry.metric_names(Telemetry(**sink)).host == socket.gethostname()
        assert not telemetry.metric_names(Telemetry(**sink, disable_hostname=True)).host


async def _received(setting: str, **more: object) -> list[str]:
    """The lines that a receiver of this kind gets."""
    stream = setting == "statsite_address"

    async def receive() -> bytes:
        loop = asyncio.get_running_loop()
        kind = socket.SOCK_STREAM if stream else socket.SOCK_DGRAM
        with socket.socket(socket.AF_INET, kind) as receiver:
            receiver.setblocking(False)
            receiver.bind(("127.0.0.1", 0))
            if stream:
                receiver.listen()
            address = f"127.0.0.1:{receiver.getsockname()[1]}"
            config = Telemetry(**{setting: address}, **more)  # type: ignore[arg-type]
            (push,) = telemetry.pushes(config, _counted()).values()
            await push.push()
            await push.push()  # nothing is sent twice
            async with asyncio.timeout(30):
                if not stream:
                    return await loop.sock_recv(receiver, 2000)
                connection, _ = await loop.sock_accept(receiver)
                with connection:
                    return await loop.sock_recv(connection, 2000)

    return (await receive()).decode().splitlines()


@pytest.mark.parametrize("setting", ["statsd_address", "statsite_address"])
async def test_statsd_and_statsite_get_labels_in_names(setting: str) -> None:
    host = socket.gethostname()
    assert await _received(setting) == [
        f"consul.{host}.peers:3.000000|g",
        "consul.rpc.request:3.000000|c",
        "consul.api.GET.a_b:1.000000|c",
        "consul.fsm.apply:1.500000|ms",
    ]


async def test_dogstatsd_gets_tags_and_no_host() -> None:
    lines = await _received("dogstatsd_addr", dogstatsd_tags=("env:x",))
    assert lines[0] == "consul.peers:3.000000|g|#env:x"
    assert lines[2] == "consul.api:1.000000|c|#env:x,method:GET,path:a_b"


def test_an_empty_label_is_a_tag_without_a_colon() -> None:
    """As in `datadog/dogstatsd.go` of hashicorp/go-metrics."""
    key = ("consul.api", (("peer", ""), ("path", "a b")))
    (line,) = metrics_push._line(key, metrics_push.Style(has_tags=True), "1|c")
    assert line == "consul.api:1|c|#peer,path:a_b"


async def test_a_busy_unix_socket_loses_no_datagram(tmp_path: Path) -> None:
    """Its queue is short, and unlike UDP's it makes the sender wait (unix(7))."""
    loop = asyncio.get_running_loop()
    push = metrics_push.MetricsPush(Metrics(), f"unix://{tmp_path}/s", metrics_push.Style())
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"{tmp_path}/s")
        receiver.setblocking(False)
        sending = asyncio.ensure_future(push._send(iter([b"x" * 1400] * 1000)))
        for _ in range(1100):
            await asyncio.sleep(0)
        assert not sending.done()
        for _ in range(1000):
            await loop.sock_recv(receiver, 1400)
        await sending


async def test_the_prefix_and_its_filter_hold() -> None:
    lines = await _received(
        "statsd_address", metrics_prefix="mine", disable_hostname=True, filter_default=False,
        allowed_prefixes=("mine.rpc", "mine.api"), blocked_prefixes=("mine.api.x", "mine"),
    )  # fmt: skip
    assert [line.partition(":")[0] for line in lines] == ["mine.rpc.request", "mine.api.GET.a_b"]


async def test_a_receiver_that_is_missing_does_no_harm(caplog: pytest.LogCaptureFixture) -> None:
    config = Telemetry(statsite_address="127.0.0.1:1")
    (push,) = telemetry.pushes(config, _counted()).values()
    await push.push()
    assert "cannot send metrics: address=127.0.0.1:1" in caplog.text


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
@pytest.mark.parametrize("listening", ["127.0.0.1", "127.0.0.2"])
async def test_metrics_reach_whichever_address_of_a_name_listens(
    monkeypatch: pytest.MonkeyPatch, listening: str, kind: socket.SocketKind
) -> None:
    loop = asyncio.get_running_loop()
    with socket.socket(type=kind) as receiver:
        receiver.bind((listening, 0))
        receiver.settimeout(5)
        port = receiver.getsockname()[1]
        if is_stream := kind == socket.SOCK_STREAM:
            receiver.listen()

        async def resolve(host: str, port: int, **_: object) -> list[Any]:
            hosts = ["::1", "127.0.0.1", "127.0.0.2"] if host == "localhost" else [host]
            return [socket.getaddrinfo(address, port, type=kind)[0] for address in hosts]

        monkeypatch.setattr(loop, "getaddrinfo", resolve)
        style = metrics_push.Style()
        push = metrics_push.MetricsPush(Metrics(), f"localhost:{port}", style, stream=is_stream)
        await push._send(iter([b"a:1|c\n"]))
        with receiver.accept()[0] if is_stream else receiver as connection:
            assert connection.recv(100) == b"a:1|c\n"
