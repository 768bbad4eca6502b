"""The leader of dc1 with a managed CA and a given membership record, without Raft or a network."""

from typing import Any

from proconsul.domain.federation.membership import Row
from tests.support.endpoint_support import ServerInMemory


async def leader_with(*rows: Row, **settings: Any) -> ServerInMemory:
    """Returns a leader that has committed these rows. All servers are current."""
    leader = ServerInMemory(**{"agent_ca_enabled": True, "acl_enabled": True} | settings)
    await leader.membership.commit(*rows)
    return leader
