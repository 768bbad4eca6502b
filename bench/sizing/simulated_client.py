"""A client agent without gossip and without its HTTP and DNS ports, so that thousands fit into one process.

Its connections, retries, views, anti-entropy and coordinate updates are the product's own code.
"""

import asyncio
import random
import ssl
import time
import uuid
from collections.abc import Callable
from copy import replace
from functools import cache
from types import SimpleNamespace
from unittest.mock import patch

from msgspec.structs import asdict

from proconsul.agent.call_limit import CallLimit
from proconsul.agent.client import ClientCore
from proconsul.agent.coordinates import CoordinateSender
from proconsul.agent.local_state import LocalState
from proconsul.agent.sync.anti_entropy import AntiEntropy, scale_factor
from proconsul.agent.sync.catalog_writer import NodeIdentity
from proconsul.agent.tokens import AgentTokenKind, AgentTokens
from proconsul.app import build
from proconsul.app.gossip import lan_settings
from proconsul.cluster.router import AREA_LAN
from proconsul.cluster.server_meta import ServerMeta
from proconsul.config.runtime import RuntimeConfig
from proconsul.config.tls import tls_config
from proconsul.domain.catalog.coordinate import Coordinate
from proconsul.domain.catalog.types import PASSING, HealthCheck, NodeService, Weights
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.net.stream import PushStream
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.rpc.methods import HEALTH_SERVICE_NODES
from proconsul.runtime.loops import LoopThread
from proconsul.settings.agent import AgentConfig
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError

INSTANCES = 5
WATCHES = 10
"""Of each client. There are as many services as clients."""
RETRY_S = 5.0
"""How long an application waits after its watch has failed, as Consul's `watch` does."""
DIALS_MAX = 16
"""With more at once, the handshakes in this process would make connected clients miss heartbeats."""
_METRICS = Metrics()
_RNG = random.Random()


async def handshake_step(connection: ssl.SSLObject, *_: object) -> ssl.SSLError | None:
    """Replaces the one of `net.tls_handshake`, whose queue real clients do not share."""
    try:
        connection.do_handshake()
    except ssl.SSLError as error:
        return error
    return None


@cache
def _dials(_loop: asyncio.AbstractEventLoop) -> asyncio.Semaphore:
    return asyncio.Semaphore(DIALS_MAX)


class _QueuedDialer(DirectDialer):
    dials = 0

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        self.dials += 1
        loop = asyncio.get_running_loop()
        timeout_s = deadline - loop.time()
        async with _dials(loop):
            return await super().dial(to, purpose, loop.time() + timeout_s)


_SHARED = {"LoopThread": cache(LoopThread), "TlsContexts": cache(TlsContexts)}
"""The parts of a `ClientCore` that one process cannot afford for each client."""


class SimulatedClient:
    """The client `n<number>` of `count`, with an address and a token of its own."""

    def __init__(self, config: AgentConfig, number: int, count: int, token: str) -> None:
        self._count = count
        self._token = token
        name = f"n{number}"
        address = f"127.60.{1 + number // 250}.{1 + number % 250}"
        identity = replace(build.identity(config), node_name=name, node_id=str(uuid.uuid4()))
        addresses = replace(config.addresses, advertise=address, rpc_bind=(address, 0), tagged={})
        own = replace(config, addresses=addresses, data_dir="")
        self._settings = RuntimeConfig(**asdict(own), identity=identity)
        position = Coordinate([0.001] * 8, 0.5, 0.0, 0.0001)
        pool = SimpleNamespace(member_count=lambda: count, coordinate=lambda: position)
        parts = {"make_pool": lambda *_, **__: pool, "DirectDialer": self._make_dialer, **_SHARED}
        with patch.multiple("proconsul.agent.client", **parts):
            self._core = ClientCore(
                self._settings,
                lan_settings(config),
                tls_config(config),
                _METRICS,
                CallLimit(_METRICS),
            )
        self._tokens = AgentTokens()
        self._state = LocalState(name, update_interval_s=0)
        self._tokens.load(dict.fromkeys(AgentTokenKind, token), {})
        self.sync = AntiEntropy(
            NodeIdentity.of(self._settings), self._state, self._core.call, self._tokens, _RNG,
            self._settings.ae_interval_s, lambda: count,
        )  # fmt: skip
        self.services = [f"s{(number + offset) % count}" for offset in range(INSTANCES)]
        self.watched = [f"s{other}" for other in random.sample(range(count), WATCHES)]

    def _make_dialer(self, tls: TlsContexts | None, domain: str, source: str) -> DirectDialer:
        self._dialer = _QueuedDialer(tls, domain, source)
        return self._dialer

    async def register(self, server: ServerMeta, group: asyncio.TaskGroup) -> None:
        """Starts anti-entropy in `group`, and returns when the catalog has this client's instances."""
        self._core.router.add_server(AREA_LAN, server)
        for name in self.services:
            service = NodeService(id=name, service=name, port=80, weights=Weights(1, 1))
            check = HealthCheck(check_id=name, name=name, service_id=name, status=PASSING)
            self._state.add_service(service, self._token)
            self._state.add_check(check, self._token, now=time.monotonic())
        group.create_task(self.sync.run())
        await self.sync.settled()

    def watch(self, group: asyncio.TaskGroup, on_change: Callable[[float], None]) -> None:
        """Starts the watches and periodic work. `on_change` gets the delay of each change, in seconds."""
        for name in self.watched:
            group.create_task(self._watch(name, on_change))
        sender = CoordinateSender(
            self._settings, self._core.lan, self._core.call, _RNG, self._tokens
        )
        group.create_task(sender.run())
        # In a datacenter that has run for long, the comparisons are spread evenly.
        mean_s = 1.5 * self._settings.ae_interval_s * scale_factor(self._count)
        asyncio.get_running_loop().call_later(random.uniform(0, mean_s), self.sync.trigger_full)

    def change(self, service: str) -> None:
        """Changes the check of an instance. Its output is the time of the change."""
        self._state.update_check(service, PASSING, str(time.monotonic()), time.monotonic())

    def disconnect(self) -> None:
        """Breaks the connection to the server, and continues as after a restart of that server."""
        self._core.pool.disconnect("dc1")
        self.sync.server_joined()

    @property
    def dials(self) -> int:
        """How often the client has tried to connect."""
        return self._dialer.dials

    @property
    def is_connected(self) -> bool:
        """True if the client has a connection to the server."""
        return len(self._core.pool) > 0

    def is_current(self, since: float) -> bool:
        """Returns True if a server has confirmed all views after that time on the monotonic clock."""
        age_ns = int((time.monotonic() - since) * 1e9)
        requests = (
            self._request(name, allow_stale=True, max_stale_duration_ns=age_ns)
            for name in self.watched
        )
        return all(self._core.try_rpc(HEALTH_SERVICE_NODES, request) for request in requests)

    def _request(self, service: str, **options: object) -> ServiceSpecificRequest:
        return ServiceSpecificRequest(
            datacenter="dc1", service_name=service, token=self._token, **options
        )

    async def _watch(self, service: str, on_change: Callable[[float], None]) -> None:
        index = 0
        seen = {""}
        while True:
            try:
                request = self._request(service, min_query_index=index)
                response = await self._core.call(HEALTH_SERVICE_NODES, request)
            except ProconsulError:
                await asyncio.sleep(RETRY_S)
                continue
            outputs = {check.output for row in response.nodes or () for check in row.checks}
            for output in outputs - seen:
                on_change(time.monotonic() - float(output))
            index = response.index
            seen = seen | outputs
