"""Runs the proxy until a signal stops it, with its own registration, its metrics and its profiles."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import time
from typing import Any
from urllib.parse import parse_qsl

from proconsul.cli.mesh.proxy_lookup import SIDECAR_KIND
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.config import ANY_ADDRESS, ProxyConfig
from proconsul.mesh.builtin_proxy.proxy import Proxy
from proconsul.net.http import HttpServer, Request, Response
from proconsul.net.http.profiler import Profiler
from proconsul.runtime.open_files import allow_open_files
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metric_names import MetricNames
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.metrics_push import MetricsPush, Style
from proconsul.util.address import Address

log = logging.getLogger("proconsul.proxy")

TTL_S = 30
OPEN_FILES = 1 << 20
"""Each proxied connection needs two file descriptors."""


async def run(config: ProxyConfig, client: Client, flags: Parsed) -> None:
    """Runs until SIGINT or SIGTERM cancels it. Raises `CommandError` or OSError if it cannot listen."""
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    allow_open_files(OPEN_FILES)
    agent = AgentApi(client)
    metrics = Metrics(time.time)
    proxy = Proxy(config, flags["datacenter"], agent, metrics)
    async with contextlib.aclosing(proxy), TaskScope("proxy") as scope:
        _push_metrics(config, metrics, scope)
        if flags["pprof-addr"]:
            await _serve_profiles(flags["pprof-addr"])
        await proxy.start(scope)
        if flags["register"]:
            await _stay_registered(agent, _definition(flags))
        await asyncio.Event().wait()


def _definition(flags: Parsed) -> dict[str, Any]:
    """Returns the proxy's registration, with the names of Consul's command/connect/proxy/register.go."""
    name = f"{flags['service']}-proxy"
    (host, port) = flags["listen"]
    proxy_id = f"{name}-{flags['register-id']}" if flags["register-id"] else name
    return {
        "Kind": SIDECAR_KIND,
        "ID": proxy_id,
        "Name": name,
        "Address": "" if host in (ANY_ADDRESS, "::") else host,
        "Port": port,
        "Proxy": {"DestinationServiceName": flags["service"]},
        "Check": {
            "CheckID": f"{proxy_id}-ttl",
            "Name": "proxy heartbeat",
            "TTL": f"{TTL_S}s",
            "Status": "passing",
        },
    }


async def _stay_registered(agent: AgentApi, definition: dict[str, Any]) -> None:
    """Sends heartbeats, registers again if one fails, and deregisters when it is cancelled."""

    async def put(path: str, body: Any = None) -> bool:
        try:
            await agent.call(lambda client: client.put_json(f"/v1/agent/{path}", body))
        except ApiError as error:
            log.warning("the agent did not accept %s: %s", path, error)
            return False
        return True

    heartbeat = f"check/pass/{definition['Check']['CheckID']}"
    is_registered = False
    try:
        while True:
            if not is_registered or not await put(heartbeat):
                # A check that an earlier process has left behind keeps its status.
                is_registered = await put("service/register", definition) and await put(heartbeat)
            await asyncio.sleep(TTL_S / 3)
    finally:
        await put(f"service/deregister/{definition['ID']}")


def _push_metrics(config: ProxyConfig, metrics: Metrics, scope: TaskScope) -> None:
    settings = config.telemetry
    prefix = settings.text("metrics_prefix") or f"consul.proxy.{config.proxy_id}"
    plain = Style(MetricNames(prefix=prefix))
    tagged = Style(plain.names, has_tags=True, tags=tuple(settings.texts("dogstatsd_tags")))
    receivers = {"statsd_address": plain, "statsite_address": plain, "dogstatsd_addr": tagged}
    for name, style in receivers.items():
        if address := settings.text(name):
            push = MetricsPush(metrics, address, style, stream=name == "statsite_address")
            _ = scope.supervise(name, push.run)


async def _serve_profiles(address: Address) -> None:
    profiler = Profiler()

    async def handle(request: Request) -> Response:
        path, _, query = request.target.decode("latin-1").partition("?")
        name = path.removeprefix("/debug/pprof").strip("/")
        options = dict(parse_qsl(query))
        return await profiler.serve(name, lambda key: options.get(key, ""))

    await HttpServer(handle).listen_tcp(address[0] or ANY_ADDRESS, address[1])
