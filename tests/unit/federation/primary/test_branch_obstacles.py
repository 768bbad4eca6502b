"""What keeps a datacenter from becoming a branch (docs/design/branches.md)."""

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
from tests.support.trust_values import machine, record

MEMBERS = record(Datacenter("dc2"), Datacenter("dc3"))
RECORD = "context.membership.refresh.return_value"
CONSUL = Member("web1", ("10.0.0.1", 8301), {}, MemberStatus.FAILED)


async def _refusal(settings: dict[str, Any], **responses: Obstacles | Exception) -> str:
    """Returns why dc1 would not confine dc3."""

    async def call(_method: object, request: Any) -> Obstacles:
        if isinstance(response := responses.get(request.datacenter, Obstacles()), Exception):
            raise response
        return response

    server = Mock(context=Mock(datacenter="dc1", call=call))
    server.gossip.lan.members.return_value = []
    server.gossip.servers.return_value = {}
    server.configure_mock(**{RECORD: MEMBERS} | settings)
    report = await check_federation(server.context, server.gossip, "dc3", "")
    return report.refusal.reason if report.refusal else ""


@pytest.mark.parametrize(
    ("setting", "value", "named"),
    [
        ("context.config.agent_ca.enabled", False, "agent_ca.enabled"),
        ("context.config.acl.enabled", False, "acl.enabled"),
        ("context.config.federates_through_gateways", False, "mesh gateways"),
        ("gossip.lan.members.return_value", [CONSUL], "Consul runs on web1.dc1"),
        ("gossip.servers.return_value", {"s.dc2": SimpleNamespace(member=CONSUL)}, "on s.dc2"),
    ],
)
async def test_an_obstacle_is_named(setting: str, value: object, named: str) -> None:
    assert not await _refusal({})
    assert named in await _refusal({setting: value})


async def test_only_the_first_branch_needs_responses_and_never_its_own() -> None:
    assert "dc2 cannot be checked" in await _refusal({}, dc2=TimeoutError())
    assert not await _refusal({}, dc3=TimeoutError())
    later = {RECORD: MEMBERS.merged(Membership(Roles().with_branch("shop7")))}
    assert not await _refusal(later, dc2=TimeoutError())
    assert "dc2 runs Consul" in await _refusal(later, dc2=UnknownMethodError("x"))


async def test_no_branch_is_asked_and_only_the_target_needs_its_own_keys() -> None:
    confined = {RECORD: MEMBERS.merged(Membership(Roles().with_branch("dc2")))}
    assert not await _refusal(confined, dc2=Obstacles(("a veto",)))
    assert not await _refusal({}, dc2=Obstacles((), ("Vault",)))
    assert "Vault" in await _refusal({}, dc3=Obstacles((), ("Vault",)))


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
