"""What keeps a datacenter from becoming a branch (docs/design/branches.md)."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.domain.catalog.kubernetes import ANY_NODE
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.confinement import Obstacles
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.federation.topology import Topology
from proconsul.federation.membership.confinement import check_target
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.server.sites.branch_obstacles import check_federation
from tests.support.endpoint_support import ServerInMemory
from tests.support.trust_values import machine, record

MEMBERS = record(Datacenter("dc2"), Datacenter("dc3"))
GATEWAYS = "enable_mesh_gateway_wan_federation"
SETTINGS = {"agent_ca_enabled": True, "acl_enabled": True, GATEWAYS: True}
CONSUL = Member("web1", ("10.0.0.1", 8301), {}, MemberStatus.FAILED)


async def _refusal(
    settings: dict[str, bool] | None = None,
    lan: Sequence[Member] = (),
    servers: dict[str, Any] | None = None,
    branch: str = "",
    **responses: Obstacles | Exception,
) -> str:
    """Returns why dc1 would not confine dc3."""

    async def call(_method: object, request: Any) -> Obstacles:
        if isinstance(response := responses.get(request.datacenter, Obstacles()), Exception):
            raise response
        return response

    context = ServerInMemory(**SETTINGS | (settings or {}))
    context.call = call
    context.membership.learn(MEMBERS)
    if branch:
        context.membership.learn(Membership(Roles().with_branch(branch)))
    gossip = Mock(lan=Mock(members=lambda: lan), servers=lambda: servers or {})
    report = await check_federation(context, gossip, "dc3", "")
    return report.refusal.reason if report.refusal else ""


@pytest.mark.parametrize(
    ("obstacle", "named"),
    [
        ({"settings": {"agent_ca_enabled": False}}, "agent_ca.enabled"),
        ({"settings": {"acl_enabled": False}}, "acl.enabled"),
        ({"settings": {GATEWAYS: False}}, "mesh gateways"),
        ({"lan": [CONSUL]}, "Consul runs on web1.dc1"),
        ({"servers": {"s.dc2": SimpleNamespace(member=CONSUL)}}, "on s.dc2"),
    ],
)
async def test_an_obstacle_is_named(obstacle: dict[str, Any], named: str) -> None:
    assert not await _refusal()
    assert named in await _refusal(**obstacle)


async def test_only_the_first_branch_needs_responses_and_never_its_own() -> None:
    assert "dc2 cannot be checked" in await _refusal(dc2=TimeoutError())
    assert not await _refusal(dc3=TimeoutError())
    assert not await _refusal(branch="shop7", dc2=TimeoutError())
    assert "dc2 runs Consul" in await _refusal(branch="shop7", dc2=UnknownMethodError("x"))


async def test_no_branch_is_asked_and_only_the_target_needs_its_own_keys() -> None:
    assert not await _refusal(branch="dc2", dc2=Obstacles(("a veto",)))
    assert not await _refusal(dc2=Obstacles((), ("Vault",)))
    assert "Vault" in await _refusal(dc3=Obstacles((), ("Vault",)))


@pytest.mark.parametrize(
    ("row", "named"),
    [
        (Roles(relaying=Topology(1, ("dc3",))), "is a relay"),
        (token_row(machine(ANY_NODE), "replication", "secret", "id"), "Kubernetes"),
        (Roles(removals={"dc3": 1}), "no datacenter"),
    ],
)
def test_some_datacenters_cannot_be_confined(row: Row, named: str) -> None:
    assert check_target(record(machine("s3")), "dc1", "dc3") is None
    assert named in check_target(record(machine("s3"), row), "dc1", "dc3").reason
