"""Shows the agent's network coordinate, and sends it to the servers (`sendCoordinate`, agent/agent.go)."""

import asyncio
import logging
from typing import Any

from proconsul.agent.tokens import AgentTokens
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain import errors
from proconsul.domain.catalog.coordinate import Coordinate, CoordinateUpdateRequest
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent")


def coordinate_view(lan: GossipPool) -> dict[str, Any] | None:
    """The coordinate as `/v1/agent/self` shows it; None while there is none."""
    position = lan.coordinate()
    if position is None:
        return None
    return {
        "Vec": list(position.vec),
        "Error": position.error,
        "Adjustment": position.adjustment,
        "Height": position.height,
    }


class CoordinateSender:
    """Sends the coordinate at intervals, which are longer in larger clusters."""

    def __init__(
        self,
        settings: RuntimeConfig,
        lan: GossipPool,
        caller: RpcCaller,
        rng: Rng,
        tokens: AgentTokens,
    ) -> None:
        self._settings = settings
        self._lan = lan
        self._caller = caller
        self._rng = rng
        self._tokens = tokens
        self._failures = LogDeduplicator()

    async def run(self) -> None:
        """The loop for a supervisor."""
        settings = self._settings
        identity = self._settings.identity
        while True:
            base = settings.sync_coordinate_interval_min_s
            if settings.sync_coordinate_rate_target > 0:
                base = max(base, self._lan.member_count() / settings.sync_coordinate_rate_target)
            await asyncio.sleep(base + self._rng.uniform(0, base))
            position = self._lan.coordinate()
            if position is None:
                continue
            request = CoordinateUpdateRequest(
                datacenter=identity.datacenter,
                node=identity.node_name,
                coord=Coordinate(
                    list(position.vec), position.error, position.adjustment, position.height
                ),
                token=self._tokens.agent,
            )
            try:
                await self._caller(methods.COORDINATE_UPDATE, request)
            except (ProconsulError, TimeoutError) as error:
                self._complain(error)

    def _complain(self, error: Exception) -> None:
        text = str(error) or "deadline exceeded"
        if not self._failures.should_log(text, asyncio.get_running_loop().time()):
            return
        if isinstance(error, errors.AccessDeniedError):
            log.warning("Coordinate update blocked by ACLs: error=%s", text)
        else:
            log.error("Coordinate update error: error=%s", text)
