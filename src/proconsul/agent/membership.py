"""Members of the gossip pools, as HTTP clients see and change them."""

import logging

from proconsul.agent.access import AgentAccess, Visible
from proconsul.agent.core import AgentCore
from proconsul.domain.catalog.definitions import DefinitionError
from proconsul.gossip.core.serf import Member, SerfError
from proconsul.gossip.pool import GossipPool

log = logging.getLogger("proconsul.agent")


class AgentMembership:
    """Every method needs a `token` with the permissions for it. `wan` stands for the pool of all
    datacenters."""

    def __init__(self, datacenter: str, core: AgentCore, access: AgentAccess) -> None:
        self._datacenter = datacenter
        self._core = core
        self._access = access

    async def members(self, wan: bool, token: str) -> Visible[list[Member]]:
        """Returns the members that the caller may see. An agent without a WAN pool has no WAN members."""
        authorizer = await self._access.authorizer(token)
        pool = self._core.wan if wan else self._core.lan
        members = pool.members() if pool is not None else []
        if wan and self._core.federation is not None:
            members = [*members, *self._core.federation.listed_members()]
        shown = [member for member in members if authorizer.node_read(member.name)]
        return Visible(shown, len(shown) < len(members) and authorizer.reports_filtering(token))

    async def join(self, address: str, wan: bool, token: str) -> None:
        """Join the pool of the agent at `address`. Raises `SerfError`."""
        await self._access.require_agent_write(token)
        await (self._wan() if wan else self._core.lan).join([address])

    def _wan(self) -> GossipPool:
        if self._core.wan is None:
            raise SerfError("Must be a server to join WAN cluster")
        return self._core.wan

    async def force_leave(
        self, node: str, prune: bool, token: str, *, wan_only: bool = False
    ) -> None:
        """Mark a failed member as left, in the datacenter's pool and in that of all datacenters.

        With `wan_only` it stays a member of the datacenter's pool.
        """
        await self._access.require_operator_write(token)
        lan = self._core.lan
        wan = self._wan() if wan_only else self._core.wan
        wan_name = node if "." in node else f"{node}.{self._datacenter}"
        in_lan = not wan_only and lan.member(node) is not None
        in_wan = wan is not None and wan.member(wan_name) is not None
        if not in_lan and not in_wan:
            raise DefinitionError(f"agent: No node found with name '{node}'")
        if in_lan:
            log.info("Force leaving node: node=%s", node)
            await lan.force_leave(node, prune=prune)
        if wan is not None and in_wan:
            await wan.force_leave(wan_name, prune=prune)
