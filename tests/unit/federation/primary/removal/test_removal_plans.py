"""What `Federation.Remove` refuses and reports, on a leader in memory with given servers."""

from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.catalog import types as c
from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.recovery import RECOVERY, Recovery
from proconsul.domain.federation.removal import Removal, RemovalRequest
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.federation.topology import Topology
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment import tokens
from proconsul.enrolment.invitations import INVITATIONS
from proconsul.federation.primary.removal import endpoints
from proconsul.federation.primary.removal.enforcement import purge
from proconsul.gossip.core.serf import MemberStatus
from proconsul.rpc.table import Call
from tests.support.endpoint_support import authorizer_for
from tests.support.listed_machines import leader_with
from tests.support.trust_values import REMOVED, machine


def server(datacenter: str, *, is_consul: bool = False) -> ServerMeta:
    meta = ServerMeta(f"s.{datacenter}", "s", datacenter, ("10.0.0.1", 8300), build="1.8.7")
    return meta if is_consul else replace(meta, is_proconsul=True, announced=~Capability.NONE)


class Remover:
    """The endpoint in dc1. Other servers respond with `their_roles`, or else with the leader's."""

    def __init__(self, leader: Any, *servers: ServerMeta) -> None:
        self.leader = leader
        self.their_roles: Roles | None = None
        self.asked: set[str] = set()
        self.listed: dict[ServerMeta, MemberStatus] = {}
        gossip: Any = SimpleNamespace(
            listed=SimpleNamespace(statuses=lambda: self.listed),
            servers=lambda: {row.name: SimpleNamespace(meta=row) for row in servers},
        )
        exchange: Any = SimpleNamespace(call=self._respond)
        sites: Any = SimpleNamespace(report_calls=lambda _failures: None)
        (self._endpoint,) = endpoints.removal(leader, gossip, exchange, sites).endpoints

    async def _respond(self, destination: Any, *_: object) -> RolesResponse:
        self.asked.add(destination.datacenter)
        return RolesResponse("dc1", self.their_roles or self.leader.membership.roles)

    async def remove(
        self, target: str = "dc3", authorizer: Authorizer | None = None, **fields: Any
    ) -> Removal:
        request = RemovalRequest(target=target, **fields)
        return await self._endpoint.handler(request, Call(authorizer or AllowAll(), None))


@pytest.fixture(autouse=True)
def _no_exposures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoints, "exposures", lambda *_: ())


async def test_without_acls_a_removal_needs_no_permission() -> None:
    remover = Remover(await leader_with(acl_enabled=False), server("dc3"))
    assert not (await remover.remove(authorizer=authorizer_for(""))).refusal


@pytest.mark.parametrize(
    ("target", "recovery", "force", "is_refused"),
    [
        ("dc3", None, False, True),
        ("dc3", None, True, False),
        ("no name", None, True, True),
        ("dc3", Recovery((), {}, 1), False, False),
        ("dc3", Recovery((), {}, 0), False, True),
    ],
)
async def test_an_unknown_name_is_removed_only_by_force_or_during_an_unconfirmed_recovery(
    target: str, recovery: Recovery | None, force: bool, is_refused: bool
) -> None:
    leader = await leader_with()
    await leader.put_record(RECOVERY, recovery)
    refusal = (await Remover(leader).remove(target, force=force)).refusal
    assert ("choose one of none" in refusal) == is_refused
    assert (target in leader.membership.refresh().roles.removed) != is_refused


async def test_a_datacenter_that_has_only_a_token_is_removed_with_that_token() -> None:
    leader = await leader_with()
    rows = {name: token_row(machine("web", name), "dns", name, "") for name in ("dc2", "dc3")}
    await tokens.create_tokens(leader, rows)
    stored = leader.store.acl.token_by_secret("dc3").value
    assert (await Remover(leader).remove()).tokens == (stored.accessor_id,)


async def test_a_datacenter_that_has_only_an_invitation_can_be_removed() -> None:
    leader = await leader_with()
    invitation = Invitation("ab" * 32, "dc3", ("server",), 1, 1, 0, (), 0)
    await leader.put_record(INVITATIONS, invitation, invitation.id)
    removal = await Remover(leader).remove()
    assert (removal.refusal, removal.invitations) == ("", 0)


async def test_a_datacenter_that_has_only_a_declaration_can_be_removed() -> None:
    declared = Roles().with_reachability("dc3", 1, outbound_only=False, often_offline=True)
    assert not (await Remover(await leader_with(declared)).remove()).refusal


@pytest.mark.parametrize("force", [False, True])
async def test_the_last_relay_of_an_outbound_only_site_is_removed_only_by_force(
    force: bool,
) -> None:
    roles = Roles(relaying=Topology(1, ("dc3",), ("ship",)))
    leader = await leader_with(
        roles.with_reachability("ship", 1, outbound_only=True, often_offline=False)
    )
    removal = await Remover(leader, server("dc3")).remove(force=force)
    assert ("is the last relay" in removal.refusal) != force


@pytest.mark.parametrize(
    ("datacenter", "has_managed_ca", "is_refused"),
    [("dc1", True, True), ("dc2", True, False), ("dc2", False, True), ("dc3", False, False)],
)
async def test_a_server_of_consul_prevents_a_removal_only_if_it_would_let_the_target_in(
    datacenter: str, has_managed_ca: bool, is_refused: bool
) -> None:
    leader = await leader_with(agent_ca_enabled=has_managed_ca)
    remover = Remover(leader, server("dc3"), server(datacenter, is_consul=True))
    assert ("HashiCorp Consul" in (await remover.remove()).refusal) == is_refused
    assert not remover.asked


async def test_a_plan_asks_only_full_members_and_lists_the_servers_that_are_silent() -> None:
    leader = await leader_with(Roles().with_branch("shop").with_branch("kiosk"))
    state = FederationState("dc3", [c.CheckServiceNode(c.Node(node="g"), c.NodeService())])
    request = FederationStateRequest(op="upsert", state=state)
    await leader.apply(MessageType.FEDERATION_STATE, request)
    remover = Remover(leader, server("dc2"), server("dc3"))
    remover.listed = {server("shop"): MemberStatus.ALIVE, server("kiosk"): MemberStatus.FAILED}
    plan = await remover.remove(dry_run=True)
    assert (plan.servers, plan.gateways, plan.unconfirmed) == (("s.dc3",), 1, ("s.kiosk",))
    assert remover.asked == {"dc2"}


@pytest.mark.parametrize(("their_roles", "unconfirmed"), [(REMOVED, ()), (Roles(), ("s.dc2",))])
async def test_a_server_confirms_a_removal_only_if_its_roles_have_it(
    their_roles: Roles, unconfirmed: tuple[str, ...]
) -> None:
    remover = Remover(await leader_with(), server("dc2"), server("dc3"))
    remover.their_roles = their_roles
    assert (await remover.remove()).unconfirmed == unconfirmed


@pytest.mark.parametrize(
    ("known", "fields", "cuts"),
    [
        (Roles(), {}, True),
        (Roles(), {"keep_connections": True}, False),
        (Roles().with_branch("dc3"), {}, False),
        (REMOVED, {"undo": True}, False),
    ],
)
async def test_only_the_removal_of_a_full_member_closes_the_connections_of_others(
    known: Row, fields: dict[str, bool], cuts: bool
) -> None:
    leader = await leader_with(known, agent_ca_enabled=False)
    remover = Remover(leader, server("dc2"), server("dc3", is_consul=True))
    assert not (await remover.remove(**fields)).refusal
    assert bool(leader.membership.refresh().roles.cutoffs) == cuts


@pytest.mark.parametrize("is_deposed", [False, True])
async def test_a_purge_writes_nothing_else_and_stops_if_the_primary_moves(is_deposed: bool) -> None:
    leader = await leader_with(REMOVED)
    request = FederationStateRequest(op="upsert", state=FederationState("dc3"))
    await leader.apply(MessageType.FEDERATION_STATE, request)
    primary = "dc2" if is_deposed else "dc1"
    leader.raft.barrier = mock.AsyncMock(
        side_effect=lambda _: setattr(leader.config.identity, "primary_datacenter", primary)
    )
    before = leader.index
    await purge(leader, "dc3")
    assert leader.index - before == (0 if is_deposed else 1)
