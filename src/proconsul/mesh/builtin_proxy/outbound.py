"""Leads the connections of a local listener to an upstream."""

import logging

from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.config import PREPARED_QUERY, UpstreamListener
from proconsul.mesh.builtin_proxy.dialer import MeshDialer
from proconsul.mesh.builtin_proxy.open_calls import CallCutError, OpenCalls
from proconsul.mesh.builtin_proxy.relay import TcpRelay
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.net.stream import PushStream
from proconsul.telemetry.metrics import Metrics
from proconsul.util.command_errors import CommandError

log = logging.getLogger("proconsul.proxy.upstream")


class Outbound:
    """The calls of the service `source` to one upstream."""

    def __init__(
        self,
        *,
        source: str,
        config: UpstreamListener,
        agent: AgentApi,
        certificates: Certificates,
        open_calls: OpenCalls,
        metrics: Metrics,
    ) -> None:
        self._open_calls = open_calls
        self._name = config.name
        is_query = config.kind == PREPARED_QUERY
        self.callee = CalledService(
            config.name,
            config.datacenter,
            is_query,
            config.gateway_mode,
            is_pinned=config.is_pinned,
            port=config.device_port,
        )
        self._dialer = MeshDialer(self.callee, config.connect_timeout_s, agent, certificates)
        labels = (("src", source), ("dst_type", config.kind), ("dst", config.name))
        self._relay = TcpRelay(metrics, "upstream", labels)

    async def serve(self, caller: PushStream) -> None:
        """Serves one connection until it ends."""
        cutoffs = self._open_calls.cutoffs
        try:
            callee, route = await self._dialer.connect()
        except CommandError as error:
            log.error("cannot call the upstream %s: %s", self._name, error)
            return
        try:
            await self._open_calls.guard(self._relay.run(caller, callee), route, cutoffs)
        except CallCutError:
            log.info("closing a connection after a revocation: upstream=%s", self._name)
            callee.abort()
            caller.abort()
