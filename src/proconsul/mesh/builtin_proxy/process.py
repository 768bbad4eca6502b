"""Runs the proxy until a signal stops it, with its own registration, its metrics and its profiles."""

import asyncio
import contextlib
import logging
import signal
import time
from collections.abc import Callable
from functools import partial
from urllib.parse import parse_qsl

from proconsul.client import ApiCall, ApiError, AsyncClient, ConnectionSettings, calls
from proconsul.client.models import ConnectProxyConfig, ServiceCheckDefinition, ServiceDefinition
from proconsul.domain.catalog.types import CONNECT_PROXY, PASSING
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.config import ANY_ADDRESS, ProxyConfig
from proconsul.mesh.builtin_proxy.person_session import PersonSession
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


async def run(
    config: ProxyConfig,
    settings: ConnectionSettings,
    *,
    definition: ServiceDefinition | None,
    pprof: Address | None,
    read_secret: Callable[[], str] = str,
) -> None:
    """Runs until SIGINT or SIGTERM cancels it. Raises `CommandError` or OSError if it cannot listen.

    It also raises `CommandError` once its person has no valid token (`PersonSession`, with `read_secret`).
    It keeps `definition` registered, and serves profiles at `pprof`. The datacenter of `settings` applies
    only to upstreams: certificates and intentions always come from the agent's own.
    """
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    allow_open_files(OPEN_FILES)
    client = AsyncClient(settings._replace(datacenter="", keep_alive=True))
    agent = AgentApi(client)
    metrics = Metrics(time.time)
    proxy = Proxy(config, settings.datacenter, agent, metrics)
    async with client, contextlib.aclosing(proxy), TaskScope("proxy") as scope:
        _push_metrics(config, metrics, scope)
        if pprof:
            await _serve_profiles(pprof)
        session = PersonSession(settings.token, read_secret, agent.execute_as)
        agent.renew_token = partial(session.renew, agent.use_token)
        await session.guard(_serve(proxy, agent, scope, definition), agent.use_token)


async def _serve(
    proxy: Proxy,
    agent: AgentApi,
    scope: TaskScope,
    definition: ServiceDefinition | None,
) -> None:
    await proxy.start(scope)
    if definition:
        await _stay_registered(agent, definition)
    await asyncio.Event().wait()


def own_definition(service: str, address: Address, id_suffix: str) -> ServiceDefinition:
    """Returns the proxy's registration, with the names of Consul's command/connect/proxy/register.go."""
    name = f"{service}-proxy"
    host, port = address
    proxy_id = f"{name}-{id_suffix}" if id_suffix else name
    return ServiceDefinition(
        kind=CONNECT_PROXY,
        id=proxy_id,
        name=name,
        address="" if host in (ANY_ADDRESS, "::") else host,
        port=port,
        proxy=ConnectProxyConfig(destination_service_name=service),
        check=ServiceCheckDefinition(
            check_id=f"{proxy_id}-ttl", name="proxy heartbeat", ttl=f"{TTL_S}s", status=PASSING
        ),
    )


async def _stay_registered(agent: AgentApi, definition: ServiceDefinition) -> None:
    """Sends heartbeats, registers again if one fails, and deregisters when it is cancelled.

    Unlike the client's `registration`, it keeps Consul's check, and the proxy runs on after a refusal.
    """

    async def send(call: ApiCall[None]) -> bool:
        try:
            await agent.execute(call)
        except ApiError as error:
            log.warning("the agent did not accept %s: %s", call.path, error)
            return False
        return True

    register = calls.agent.register_service(definition.name, body=definition)
    heartbeat = calls.agent.pass_check(definition.check.check_id)
    is_registered = False
    try:
        while True:
            if not is_registered or not await send(heartbeat):
                # A check that an earlier process has left behind keeps its status.
                is_registered = await send(register) and await send(heartbeat)
            await asyncio.sleep(TTL_S / 3)
    finally:
        await send(calls.agent.deregister_service(definition.id))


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
