"""Joins the pools, and finds the gateways that the configuration names."""

from collections.abc import Callable

from proconsul.agent.core import AgentCore
from proconsul.cluster.retry_join import Resolver, RetryJoinError, retry_join
from proconsul.gossip.pool import GossipPool
from proconsul.runtime.scope import TaskScope
from proconsul.settings.agent import AgentConfig
from proconsul.settings.gossip import JoinSection
lazy from proconsul.cluster.discovery.resolver import JoinResolver


class Joining:
    """Runs in `scope`. `fail(reason)` ends the agent, which happens when a join is given up."""

    def __init__(self, config: AgentConfig, scope: TaskScope, fail: Callable[[str], None]) -> None:
        self._config = config
        self._scope = scope
        self._fail = fail
        self._resolver: Resolver | None = None
        self.has_tried = not config.join_lan.retry_join
        """False until the first attempt to join the LAN pool has ended, if there is anybody to join."""

    def start(self, core: AgentCore) -> None:
        """Join the LAN pool, and reach the other datacenters directly or through gateways."""
        _ = self._scope.spawn("join-lan", self._join_lan(core.lan))
        if core.federation is None:
            if core.wan is not None:
                _ = self._scope.spawn(
                    "join-wan", self._join("WAN", core.wan, self._config.join_wan)
                )
        elif not self._config.is_primary:
            core.federation.refresh_primary_gateways(
                self._config.primary_gateways,
                self.resolver(),
                self._config.primary_gateways_interval_s,
                self._scope,
            )

    def resolver(self) -> Resolver:
        """Returns the resolver of configured addresses, which is created at the first use."""
        if self._resolver is None:
            self._resolver = JoinResolver(keeps_gateway_names=bool(self._config.http_proxy_file))
        return self._resolver

    async def _join_lan(self, pool: GossipPool) -> None:
        def tried() -> None:
            self.has_tried = True

        await self._join("LAN", pool, self._config.join_lan, tried)
        self.has_tried = True

    async def _join(
        self,
        name: str,
        pool: GossipPool,
        join: JoinSection,
        on_retry: Callable[[], None] = lambda: None,
    ) -> None:
        """Stops the agent when all join attempts have failed."""
        if not join.retry_join:
            return
        try:
            await retry_join(
                name,
                join.retry_join,
                pool.join,
                self.resolver(),
                interval_s=join.retry_interval_s,
                attempts_max=join.retry_max,
                on_retry=on_retry,
            )
        except RetryJoinError as error:
            self._fail(str(error))
