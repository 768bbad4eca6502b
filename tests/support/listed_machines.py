"""The leader of dc1 with a managed CA and a given membership record, without Raft or a network."""

from typing import Any
from unittest import mock

from proconsul.domain.federation.membership import Row
from tests.support.configs import changed
from tests.support.endpoint_support import ServerInMemory


async def leader_with(*rows: Row, **settings: Any) -> Any:
    """Returns a stand-in for a `ServerContext` that has committed these rows. All servers are current."""
    leader: Any = ServerInMemory()
    defaults = {"agent_ca_enabled": True, "acl_enabled": True}
    leader.config = changed(leader.config, **defaults | settings)
    leader.replicas = mock.Mock(**{"refusal_anywhere.return_value": None})
    await leader.membership.commit(*rows)
    return leader
