"""A server and its client in memory, whose own catalog and those of two peers use the same names."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

from msgspec import UNSET

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.catalog import types as c
from proconsul.domain.enrolment.machines import DNS, POLICY_RULES
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.virtual_ips import ENABLED
from proconsul.domain.peering.types import Peering, PeeringWriteRequest
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.runtime.scope import TaskScope
from proconsul.state.store import Store
from tests.support.views_in_memory import ID, Client

OURS = "ours"
EAST = "east"
WEST = "west"


class PeeredClient(Client):
    """Each catalog has `web` and its proxy on `n1`, at 10.0.0.1, 10.1.0.1 and 10.2.0.1.

    All rows of a catalog contain the string `of-<owner>`. The token `app` has the rules that setup gives DNS.
    """

    def __init__(self, scope: TaskScope) -> None:
        super().__init__(scope, has_all_reads=True)
        self.store: Store = self.server.context.store
        self.set_rules(POLICY_RULES[DNS])
        self.server.apply(Type.RECORD, SystemMetadataEntry(ENABLED, "true"))
        proxy = c.ConnectProxyConfig(destination_service_name="web")
        for number, owner in enumerate((OURS, EAST, WEST)):
            if owner != OURS:
                peering = Peering(id=f"{ID[:-1]}{number}", name=owner)
                self.server.apply(Type.PEERING_WRITE, PeeringWriteRequest(peering))
            address = f"10.{number}.0.1"
            self.add(owner, "n1", address)
            self.add(owner, "n1", address, "web-proxy", kind=c.CONNECT_PROXY, proxy=proxy)

    def set_rules(self, rules: str) -> None:
        policy = t.ACLPolicy(id=ID, name="app", rules=rules)
        self.server.apply(Type.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))

    def add(self, owner: str, node: str, at: str, name: str = "web", **fields: Any) -> None:
        """Registers a passing instance. `at` is the node's address."""
        mark = f"of-{owner}"
        request = c.RegisterRequest(
            datacenter="dc1",
            node=node,
            address=at,
            node_meta={"mark": mark},
            service=c.NodeService(id=name, service=name, **{"port": 80, "tags": [mark], **fields}),
            check=c.HealthCheck(node, name, mark, c.PASSING, service_id=name),
            peer_name=UNSET if owner == OURS else owner,
        )
        self.server.apply(Type.REGISTER, request)


@asynccontextmanager
async def peered_client() -> AsyncGenerator[PeeredClient]:
    async with TaskScope("test") as scope:
        yield PeeredClient(scope)
        assert not scope.restarts
