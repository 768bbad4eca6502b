"""Which facts about the servers refuse a promotion of `dc2`, and which only cause a warning."""

import asyncio
from copy import replace
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.cluster.identity import Identity
from proconsul.cluster.server_members import server_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import PromoteRequest, PromotionPlan, ServerFacts
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.federation.primary.promotion.plan import UNVERIFIED_S, Planner
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc.dialer import Destination
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.server.verification.verifier import VerifiedServer
from proconsul.util.errors import RemoteError
from tests.support.endpoint_support import ServerInMemory

HEALTHY = ServerFacts("dc1")
LAN = ("10.0.0.1", 8300)
WAN = ("198.51.100.1", 8300)
TAGS = {"role": "consul", "build": "1.16.4", "port": "8300", "vsn": "2", "proconsul": "0.1.0"}
CONSUL_TAGS = {name: value for name, value in TAGS.items() if name != "proconsul"}
NEW_CONSUL = Member("c.dc3", WAN, {**CONSUL_TAGS, "dc": "dc3"}, MemberStatus.ALIVE)


class Servers:
    """The servers `a` and `b` of three datacenters, as the leader of `here` sees them."""

    def __init__(self, here: str = "dc1", primary: str = "dc1") -> None:
        self.facts: dict[str, Any] = {f"{node}.dc{n}": HEALTHY for node in "ab" for n in (1, 2, 3)}
        self.statuses = dict.fromkeys(self.facts, MemberStatus.ALIVE)
        self.hints: list[Member] = []
        """The servers that only gossip reports."""
        self.confirmed_hints: list[Member] = []
        self.replicators: dict[str, Any] = {}
        self.context = context = ServerInMemory(here, identity=Identity("a", "i", here, primary))
        gossip = SimpleNamespace(servers=self.verified, unverified_servers=lambda: self.hints)
        self.planner = Planner(context, gossip, self, self, self.replicators)

    async def plan(self, target: str = "dc2", *, force: bool = False) -> PromotionPlan:
        return await self.planner.plan(PromoteRequest(target=target, force=force, token="local"))

    def verified(self) -> dict[str, VerifiedServer]:
        members = [
            Member(
                name,
                LAN if name[2:] == self.context.datacenter else WAN,
                {**TAGS, "dc": name[2:]},
                status,
            )
            for name, status in self.statuses.items()
            if status is not MemberStatus.LEFT
        ]
        members += self.confirmed_hints
        return {row.name: VerifiedServer(row, server_of(row), True) for row in members}

    def is_local_token(self, token: str) -> bool:
        return token == "local"

    async def fetch(self, _to: Destination) -> None:
        """No server knows of another promotion."""

    async def call(self, to: Destination, _method: object, request: PromoteRequest) -> ServerFacts:
        is_here = to.datacenter == self.context.datacenter
        assert (to.address, request.token) == ((LAN, "local") if is_here else (WAN, ""))
        if isinstance(facts := self.facts[f"{to.node}.{to.datacenter}"], Exception):
            raise facts
        return facts


async def test_a_healthy_federation_has_no_findings() -> None:
    servers = Servers()
    servers.replicators["intentions"] = SimpleNamespace(status=ReplicationStatus())
    assert await servers.plan() == PromotionPlan("dc1", "dc2", 1)
    assert await servers.plan("dc1") == PromotionPlan("dc1", "dc1", 0)


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize(
    ("facts", "finding", "counts_if_forced"),
    [
        (replace(HEALTHY, primary="dc3"), "has dc3 as its primary", False),
        (replace(HEALTHY, primary="dc0"), "has dc0 as its primary", False),
        (replace(HEALTHY, replication_problem="behind"), "is not in sync", False),
        (replace(HEALTHY, connect=True), "needs the acl.enabled", True),
        (replace(HEALTHY, acls=True, token_replication=True), "needs the acl.enabled", True),
        (replace(HEALTHY, can_store=False), "has a Raft peer", True),
        (replace(HEALTHY, token_problem="denied"), "could not copy from dc2", True),
        (
            replace(HEALTHY, token_problem="silent", is_token_untested=True),
            "could not copy from dc2 (silent): restore its connection",
            True,
        ),
        (RemoteError("denied"), "cannot be inspected", True),
    ],
)
async def test_a_problem_refuses_only_in_a_datacenter_that_takes_part(
    facts: object, finding: str, counts_if_forced: bool, force: bool
) -> None:
    for name, takes_part in {"b.dc1": not force, "b.dc2": True, "b.dc3": False}.items():
        servers = Servers("dc2" if force else "dc1")
        servers.facts[name] = facts
        plan = await servers.plan(force=force)
        counts = counts_if_forced or not force
        assert (f"{name} {finding}" in str(plan.refusals)) == (counts and takes_part)
        assert (f"{name} {finding}" in str(plan.warnings)) == (counts and not takes_part)


async def test_absent_servers_are_named_and_an_absent_target_refuses() -> None:
    servers = Servers()
    servers.statuses |= {"b.dc1": MemberStatus.LEFT, "b.dc2": MemberStatus.FAILED}
    servers.facts |= dict.fromkeys(("a.dc3", "b.dc3"), TimeoutError())
    plan = await servers.plan()
    assert plan.refusals == ()
    assert plan.warnings == (
        "b.dc2 does not respond, so its settings were not checked",
        "dc3 does not respond. It will follow dc2 when it is back",
    )
    assert "no server of 'dc3' responds" in (await servers.plan("dc3")).refusals[0]


@pytest.mark.virtual_time
async def test_a_server_of_consul_that_responds_during_the_wait_refuses_the_promotion() -> None:
    servers = Servers()
    servers.hints = [NEW_CONSUL]
    servers.facts["c.dc3"] = RemoteError("rpc: can't find service")

    def confirm() -> None:
        servers.confirmed_hints.append(servers.hints.pop())

    asyncio.get_running_loop().call_later(UNVERIFIED_S - 1, confirm)
    (refusal,) = (await servers.plan()).refusals
    assert "c.dc3" in refusal
    assert "HashiCorp Consul" in refusal


@pytest.mark.virtual_time
async def test_a_server_of_consul_that_only_gossip_reports_is_a_warning() -> None:
    servers = Servers()
    servers.hints = [NEW_CONSUL]
    plan = await servers.plan()
    assert plan.refusals == ()
    (warning,) = plan.warnings
    assert warning.startswith("gossip reports HashiCorp Consul on c.dc3")


async def test_forcing_the_primary_begins_an_epoch_only_if_it_has_none() -> None:
    servers = Servers("dc2", primary="dc2")
    assert (await servers.plan(force=True)).epoch == 1
    servers.context.membership.learn(Membership(Roles().promoted(Promotion(1, 0, "dc2", "dc1"))))
    assert (await servers.plan(force=True)).epoch == 0


async def test_a_forced_promotion_reports_how_far_each_kind_was_copied() -> None:
    servers = Servers("dc2")
    copied = ReplicationStatus(running=True, last_success=60.0, committed_index=7)
    servers.replicators["acl-tokens"] = SimpleNamespace(status=copied)
    servers.replicators["intentions"] = SimpleNamespace(status=ReplicationStatus(running=True))
    servers.facts["a.dc2"] = replace(HEALTHY, replicated=(("acl-tokens", 7),))
    servers.facts["a.dc3"] = replace(HEALTHY, replicated=(("acl-tokens", 8),))
    tokens, intentions = (await servers.plan(force=True)).may_be_missing
    assert tokens.endswith("00:01:00 UTC (index 7); a later index was copied by dc3")
    assert intentions.startswith("intentions: unknown")
    assert servers.planner.replicated() == (("acl-tokens", 7),)
