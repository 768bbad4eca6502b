"""When a machine may be revoked, and what is deleted with it."""

import asyncio
from collections.abc import Collection
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.acl.authorizer import NOBODY, AllowAll
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.enrolment.agent_ca import AgentName, Readmission
from proconsul.domain.enrolment.grants import MANAGED_BY, Grant
from proconsul.domain.enrolment.retirement import RetireRequest
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation import states
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    Datacenter,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.enrolment.agent_ca.listing import revocations_of
from proconsul.enrolment.agent_ca.readmission import (
    ReadmissionClient,
    _is_self_reported,
    check_readmission,
)
from proconsul.federation.membership import machines, withdrawal
from proconsul.federation.membership.enforcement import _is_out_of_wan
from proconsul.federation.membership.spread import RecordSpreader
from proconsul.federation.transport.sites import SiteRoster
from proconsul.gossip.core.serf import MemberStatus
from proconsul.mesh.ca.anchors import AnchorView
from proconsul.pki.agent_ca import new_key, sign_agent, signing_request
from proconsul.pki.agent_proofs import claims_of
from proconsul.pki.certificates import utc
from proconsul.pki.token_claims import sign_retirement
from proconsul.rpc import methods
from proconsul.rpc.table import Call, EndpointTable
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage
from tests.support.endpoint_support import authorizer_for, registration
from tests.support.listed_machines import leader_with
from tests.support.trust_values import (
    NOW_NS,
    POLICY,
    PRIMARY_SIGNER,
    READMITTED,
    REMOVED,
    SECONDARY_SIGNER,
    machine,
    record,
    revocation,
)

WEB = machine("web", "dc1", "client")
NODE_ID = "aaaaaaaa-0000-4000-8000-000000000001"


class Revoker:
    """The endpoint `Machines.Revoke`. Only the servers in `responding` answer a ping."""

    def __init__(
        self, leader: Any, voters: Collection[str] = (), responding: Collection[str] = ()
    ) -> None:
        names = sorted({*voters, *responding})
        peers = tuple(
            RaftPeer(Suffrage.VOTER if name in voters else Suffrage.NONVOTER, name, name)
            for name in names
        )
        leader.raft.configuration = lambda: (Configuration(peers), 1)
        network = mock.MagicMock()
        network.router.servers.return_value = [
            SimpleNamespace(id=name, node=name, destination=name, has=bool) for name in names
        ]
        network.connections.ping = mock.AsyncMock(side_effect=lambda name, _: name in responding)
        self.resolver = mock.AsyncMock()
        self.exchange = mock.AsyncMock(**{"spread.return_value": {}})
        links: Any = SimpleNamespace(works={}, last_seen={})
        sites = SiteRoster(leader, network.router, links, lambda *_: False)
        subsystem = machines.machines(
            leader,
            raft=leader.raft,
            network=network,
            resolver=self.resolver,
            spreader=RecordSpreader(leader, network.router, self.exchange, sites),
        )
        self.lan = network.gossip.lan
        self._endpoints: Any = EndpointTable(subsystem.endpoints)
        self._handler: Any = self._endpoints[methods.MACHINES_REVOKE].handler

    async def retire(self, request: RetireRequest) -> Any:
        return await self._endpoints[methods.MACHINES_RETIRE].handler(request, Call(NOBODY, None))

    async def revoke(self, node: str, rules: str = "", **fields: Any) -> Any:
        call = Call(authorizer_for(rules) if rules else AllowAll(), None)
        return await self._handler(RevokeRequest(node=node, **fields), call)


@pytest.fixture(autouse=True)
def _no_exposures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machines, "machine_exposures", lambda *_: ())


def enrolled(node: str, role: str, **options: bool) -> tuple[ListedMachine, RetireRequest]:
    """Returns a machine of dc1 with a real key, and its request to be retired."""
    key = new_key()
    name = AgentName("dc1", node, role == "server")
    certificate = sign_agent(PRIMARY_SIGNER, name, "consul", signing_request(key), utc(NOW_NS), 60)
    row = replace(machine(node, "dc1", role), key_id=claims_of(certificate).key_id)
    return row, sign_retirement(RetireRequest(address="10.0.0.1:8301", **options), certificate, key)


async def test_only_its_own_key_retires_a_machine_and_that_closes_no_connections() -> None:
    web, request = enrolled("web", "client")
    leader = await leader_with(web, Grant(web.enrolment_id, "api", 1))
    revoker = Revoker(leader)
    _, of_namesake = enrolled("web", "client")
    for forged in (
        of_namesake,
        replace(of_namesake, certificate=request.certificate),
        replace(request, force=True),
    ):
        with pytest.raises(ProconsulError):
            await revoker.retire(forged)
    assert leader.membership.current.is_active(web)
    for _ in range(2):
        assert (await revoker.retire(request)).is_retired
    assert not leader.membership.current.is_active(web)
    assert AnchorView(leader).query().value.cutoffs == Cutoffs(tunnels={})


async def test_a_thief_who_retires_a_machine_does_not_evade_its_revocation() -> None:
    web, request = enrolled("web", "client")
    leader = await leader_with(web, Grant(web.enrolment_id, "api", 1))
    revoker = Revoker(leader)
    await revoker.retire(request)
    await revoker.revoke("web")
    cutoffs = AnchorView(leader).query().value.cutoffs
    assert cutoffs.services == {"api": 1}
    assert cutoffs.called["dc1"].concerning("api") == 1


@pytest.mark.parametrize(
    ("host", "options"),
    [
        ("10.0.0.2", {"force": True}),
        ("10.0.0.1", {"may_be_copy": True}),
        ("10.0.0.1", {"dry_run": True}),
    ],
)
async def test_a_copy_or_a_dry_run_retires_nothing(host: str, options: dict[str, bool]) -> None:
    web, request = enrolled("web", "client", **options)
    leader = await leader_with(web)
    revoker = Revoker(leader)
    member = SimpleNamespace(name="Web", status=MemberStatus.ALIVE, address=(host, 8301))
    revoker.lan.members.return_value = [member]
    result = await revoker.retire(request)
    assert (result.is_retired, result.is_copy) == (False, host == "10.0.0.2")
    assert leader.membership.current.is_active(web)


async def test_of_two_servers_that_retire_concurrently_one_stays() -> None:
    rows, requests = zip(*(enrolled(name, "server") for name in "ab"), strict=True)
    leader = await leader_with(*rows)
    leader.raft.remove_server = mock.AsyncMock()  # type: ignore[attr-defined]
    results = await asyncio.gather(*map(Revoker(leader, "ab", "ab").retire, requests))
    assert sorted(result.is_retired for result in results) == [False, True]
    assert "is the last server" in max(result.refusal for result in results)


@pytest.mark.parametrize("rules", ['operator = "write"', 'acl = "write"'])
async def test_a_revocation_needs_both_permissions_in_both_datacenters(rules: str) -> None:
    leader = await leader_with(WEB, machine("db", "dc3", "client"))
    revoker = Revoker(leader)
    revoker.resolver.resolve_in.return_value = authorizer_for(rules)
    with pytest.raises(PermissionDeniedError):
        await revoker.revoke("web", rules)
    with pytest.raises(PermissionDeniedError):
        await revoker.revoke("db", target="dc3")
    assert not leader.membership.current.revocations


@pytest.mark.parametrize(
    ("voters", "responding", "options", "is_revoked", "leaves_raft"),
    [
        ("abc", "bc", {}, True, True),
        ("abc", "bc", {"dry_run": True}, False, False),
        ("abc", "ab", {}, False, False),
        ("abc", "abx", {}, False, False),
        ("abc", "ab", {"force": True}, True, False),
        ("a", "a", {}, False, False),
    ],
)
async def test_a_server_is_revoked_only_if_the_other_voters_keep_a_quorum(
    voters: str, responding: str, options: dict[str, Any], is_revoked: bool, leaves_raft: bool
) -> None:
    leader = await leader_with(*(machine(name, "dc1") for name in voters))
    await Revoker(leader, voters, responding).revoke("a", **options)
    assert leader.membership.current.is_active(machine("a", "dc1")) is not is_revoked
    assert leader.raft.removed == (["a"] if leaves_raft else [])


@pytest.mark.parametrize(
    ("other", "status", "is_revoked"),
    [("g2", c.PASSING, True), ("g2", c.CRITICAL, False), ("unlisted", c.PASSING, False)],
)
async def test_the_last_working_gateway_is_not_revoked(
    other: str, status: str, is_revoked: bool
) -> None:
    gateway = machine("g1", "dc1", "gateway")
    leader = await leader_with(gateway, machine("g2", "dc1", "gateway"))
    instances = [
        c.CheckServiceNode(c.Node(node=node), c.NodeService(), [c.HealthCheck(status=health)])
        for node, health in (("g1", c.PASSING), (other, status))
    ]
    state = states.FederationState("dc1", mesh_gateways=instances)
    request = states.FederationStateRequest(op=states.FEDERATION_UPSERT, state=state)
    await leader.apply(MessageType.FEDERATION_STATE, request)
    await Revoker(leader).revoke("g1")
    assert leader.membership.current.is_active(gateway) is not is_revoked


async def test_a_datacenter_that_was_not_reached_has_not_confirmed() -> None:
    report = await Revoker(await leader_with(WEB, machine("s3"))).revoke("web")
    assert report.confirmed == ("dc1",)
    assert list(report.unconfirmed) == ["dc3"]


@pytest.mark.parametrize(
    ("known", "node_id", "is_kept"),
    [
        ([], NODE_ID, True),
        ([WEB], NODE_ID, True),
        ([WEB, revocation(WEB)], NODE_ID, False),
        ([WEB, revocation(WEB)], "", True),
        ([WEB, revocation(WEB), replace(WEB, key_id="new", enrolment_id="new")], NODE_ID, True),
        ([replace(WEB, datacenter="dc3"), revocation(WEB)], NODE_ID, True),
        ([WEB, Roles(removals={"dc1": 1})], NODE_ID, True),
    ],
    ids=["unlisted", "active", "revoked", "external", "successor", "namesake", "removed"],
)
async def test_only_the_node_of_a_revoked_machine_is_deregistered(
    known: list[Row], node_id: str, is_kept: bool
) -> None:
    leader = await leader_with(*known)
    await leader.apply(MessageType.REGISTER, registration(node="web", id=node_id))
    await withdrawal.deregister_revoked(leader)
    assert (leader.store.catalog.node_row("web") is not None) is is_kept


@pytest.mark.parametrize(
    ("name", "meta", "is_kept"),
    [
        ("api", MANAGED_BY, False),
        ("api-sidecar-proxy", MANAGED_BY, False),
        ("api", {}, True),
        ("db", MANAGED_BY, True),
    ],
)
async def test_only_the_added_instances_of_a_withdrawn_name_are_deregistered(
    name: str, meta: dict[str, str], is_kept: bool
) -> None:
    owner = WEB.enrolment_id
    leader = await leader_with(WEB, Grant(owner, "api", 2), Grant(owner, "db", 1))
    service = c.NodeService(id=name, service=name, meta=meta)
    await leader.apply(MessageType.REGISTER, registration(node="web", service=service))
    await withdrawal.deregister_revoked(leader)
    assert bool(leader.store.catalog.instance("web", name)) is is_kept


@pytest.mark.parametrize("roles", [REMOVED, READMITTED])
def test_the_gateways_of_a_removed_datacenter_are_not_used_again(roles: Roles) -> None:
    assert record(Datacenter("dc3")).datacenter("dc3")
    assert record(Datacenter("dc3"), roles).datacenter("dc3") is None


def test_a_signer_is_invalid_once_it_is_revoked_or_its_datacenter_is_removed() -> None:
    signer = SECONDARY_SIGNER.public("dc3")
    assert signer in record().valid_signers()
    for update in (Revocation(Revoked.SIGNER, signer.key_id), REMOVED):
        assert [valid.datacenter for valid in record(update).valid_signers()] == ["dc1"]


@pytest.mark.parametrize("is_done", [False, True])
def test_revoking_a_server_again_spares_the_signers_that_came_after_it(is_done: bool) -> None:
    server = machine("s3")
    marks = [Revocation(kind, server.key_id) for kind in (Revoked.KEY, Revoked.SIGNER) if is_done]
    rows = revocations_of(record(server, *marks), server, 1, "stolen")
    assert any(row.kind is Revoked.SIGNER for row in rows) != is_done


def test_a_branch_readmits_only_its_own_servers() -> None:
    own = machine("s3", "dc3")
    foreign = machine("s1", "dc1")
    known = record(Roles().with_branch("dc3"), own, foreign)
    policy = replace(POLICY, datacenter="dc3")
    check_readmission(known, policy, own)
    with pytest.raises(DomainError, match="only its own servers"):
        check_readmission(known, policy, foreign)


@pytest.mark.parametrize(
    ("is_revoked", "reason"), [(True, "our key is revoked"), (False, "it has no signer")]
)
async def test_a_server_learns_why_it_is_not_readmitted(is_revoked: bool, reason: str) -> None:
    client = ReadmissionClient(await leader_with(), mock.Mock(), mock.Mock(), mock.Mock())
    rows = Membership.of(Revocation(Revoked.KEY, "key")).encode() if is_revoked else None
    with pytest.raises(DomainError, match=reason):
        await client.apply("dc2", Readmission(rows))


async def test_a_key_selects_one_of_the_machines_that_share_a_name() -> None:
    namesake = replace(WEB, key_id="other-key", enrolment_id="other")
    leader = await leader_with(WEB, namesake)
    await Revoker(leader).revoke("web", key="other")
    assert leader.membership.refresh().members() == [WEB]


def test_revoking_a_client_spares_the_signers() -> None:
    client = machine("till", role="client")
    assert {row.kind for row in revocations_of(record(client), client, 1, "stolen")} == {
        Revoked.KEY,
        Revoked.MACHINE,
    }


@pytest.mark.parametrize(
    ("name", "is_out"),
    [
        ("s1.dc1", False),
        ("s2.dc2", False),
        ("s3.dc3", True),
        ("s4.shop", True),
        ("stolen.dc2", True),
    ],
)
async def test_removed_confined_and_revoked_servers_are_kept_out_of_the_wan(
    name: str, is_out: bool
) -> None:
    servers = [machine(*each.split(".")) for each in ("s1.dc1", "s2.dc2", "s4.shop", "stolen.dc2")]
    leader = await leader_with(REMOVED.with_branch("shop"), *servers, revocation(servers[-1]))
    assert _is_out_of_wan(leader, name) == is_out


async def test_the_last_server_is_revoked_only_with_force_and_may_be_revoked_again() -> None:
    server = machine("s1", "dc1")
    leader = await leader_with(server)
    await Revoker(leader).revoke("s1")
    assert leader.membership.refresh().is_active(server)
    for _ in range(2):
        assert not (await Revoker(leader).revoke("s1", force=True)).refusal
        assert not leader.membership.refresh().is_active(server)


async def test_the_last_gateway_is_kept_even_before_it_has_been_published() -> None:
    leader = await leader_with(machine("g1", "dc1", "gateway"))
    assert "no other working gateway" in (await Revoker(leader).revoke("g1")).refusal


@pytest.mark.parametrize("roles", [Roles(), Roles().with_branch("dc3")])
def test_only_a_branchs_machine_may_be_unknown_to_the_server_that_readmits_us(roles: Roles) -> None:
    assert _is_self_reported(record(roles), machine("planted")) == roles.is_branch("dc3")


async def test_all_present_holders_of_a_name_are_revoked() -> None:
    leader = await leader_with(WEB, replace(WEB, key_id="new", enrolment_id="new", enrolled_s=1))
    await Revoker(leader).revoke("web")
    assert not leader.membership.refresh().members()


async def test_the_earlier_holder_of_a_gateways_name_is_revoked_without_force() -> None:
    earlier = machine("g1", "dc1", "gateway")
    latest = replace(earlier, key_id="new", enrolment_id="new", enrolled_s=1)
    leader = await leader_with(earlier, latest)
    await Revoker(leader).revoke("g1", key=earlier.key_id)
    assert leader.membership.refresh().members() == [latest]


async def test_the_last_gateway_is_revoked_with_force() -> None:
    leader = await leader_with(machine("g1", "dc1", "gateway"))
    assert not (await Revoker(leader).revoke("g1", force=True)).refusal


async def test_another_gateway_counts_even_if_only_the_record_has_it_and_it_has_no_checks() -> None:
    instance = c.CheckServiceNode(c.Node(node="g2"), c.NodeService())
    row = Datacenter("dc3", gateways=encode(states.FederationState("dc3", [instance])))
    leader = await leader_with(row, *(machine(name, role="gateway") for name in ("g1", "g2")))
    revoker = Revoker(leader)
    revoker.resolver.resolve_in.return_value = AllowAll()
    assert not (await revoker.revoke("g1", target="dc3")).refusal


@pytest.mark.parametrize(
    ("servers", "error", "reason"),
    [
        ("ab", ProconsulError("no route"), "(no route)"),
        ("ab", TimeoutError(), "(timeout)"),
        ("abc", TimeoutError(), ""),
    ],
)
async def test_an_unreachable_datacenter_loses_a_server_only_if_it_has_three(
    servers: str, error: Exception, reason: str
) -> None:
    leader = await leader_with(*map(machine, servers))
    leader.call = mock.AsyncMock(side_effect=error)
    revoker = Revoker(leader)
    revoker.resolver.resolve_in.return_value = AllowAll()
    refusal = (await revoker.revoke("a", target="dc3")).refusal
    assert reason in refusal if reason else not refusal


@pytest.mark.parametrize("done", [revocation(WEB), Revocation(Revoked.KEY, WEB.key_id)])
async def test_a_repeated_revocation_completes_one_that_was_interrupted(done: Revocation) -> None:
    leader = await leader_with(WEB, done)
    await Revoker(leader).revoke("web")
    assert leader.membership.current.revocation(Revoked.KEY, WEB.key_id)
    assert leader.membership.current.revocation(Revoked.MACHINE, WEB.enrolment_id)


async def test_an_often_offline_site_is_reported_apart_from_those_that_should_respond() -> None:
    roles = Roles().with_reachability("ship", 1, outbound_only=False, often_offline=True)
    leader = await leader_with(roles, WEB, machine("s3"), machine("s4", "ship"))
    report = await Revoker(leader).revoke("web")
    assert (list(report.unconfirmed), report.offline) == (["dc3"], ("ship",))
