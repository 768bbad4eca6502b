"""`Federation.Remove` among real servers in this process."""

import asyncio
import re
from copy import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from proconsul.app.server import Server
from proconsul.cluster.peer_admission import PeerAdmission, datacenters_of
from proconsul.cluster.server_members import server_of
from proconsul.domain.acl.requests import ACLAuthMethodBatchSetRequest, ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLAuthMethod, ACLLink, ACLToken
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.client import enrol
from proconsul.federation.primary.removal.enforcement import purge
from proconsul.gossip.core.serf import MemberStatus
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.rbac import allowed_identities
from proconsul.net.stream import PeerInfo
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.methods import FEDERATION_REMOVE, STATUS_LEADER
from proconsul.rpc.server.admitted_peers import AdmittedPeers
from proconsul.server.verification.verifier import VerifiedServer
from proconsul.state.table import AUTH_METHODS, TOKENS
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.grpc_support import connected
from tests.support.listed_machines import leader_with
from tests.support.promotion_support import federation
from tests.support.server_support import identity
from tests.support.single_server import call, leading_server
from tests.support.waiting import until

cluster = pytest.fixture(started_primary, name="cluster")


def knows(server: Server, datacenter: str) -> bool:
    return (
        server.router.has_datacenter(datacenter)
        or any(member.tags["dc"] == datacenter for member in server.wan.members())
        or server.store.federation.get(datacenter).value is not None
    )


async def test_a_removal_reaches_an_absent_datacenter_and_outlasts_promotion_and_restart(
    tmp_path: Path,
) -> None:
    async with federation(tmp_path, 3) as running:
        servers = running.servers
        await running.stop("dc2")
        removal = await running.rpc("dc1", FEDERATION_REMOVE, target="dc3")
        assert (removal.servers, removal.unconfirmed) == (("dc3.dc3",), ("dc2.dc2",))
        await running.start("dc2")
        await until(lambda: not knows(servers["dc1"], "dc3") and not knows(servers["dc2"], "dc3"))
        assert not (await running.rpc("dc2", FEDERATION_REMOVE, target="dc3")).unconfirmed
        await running.stop("dc1")
        await running.promote("dc2", force=True)
        await running.rpc("dc2", FEDERATION_REMOVE, target="dc1")
        await running.restart("dc2")
        await until(lambda: not knows(servers["dc2"], "dc3") and not knows(servers["dc2"], "dc1"))


async def test_a_promotion_while_removed_does_not_take_over_after_readmission(
    tmp_path: Path,
) -> None:
    async with federation(tmp_path) as running:
        primary = running.servers["dc1"]
        removed = running.servers["dc2"]
        (destination,) = primary.routes.servers("dc2")
        running.partition("dc2")
        await running.rpc("dc1", FEDERATION_REMOVE, target="dc2")
        await running.promote("dc2", force=True)
        await running.rpc("dc1", FEDERATION_REMOVE, target="dc2", undo=True)
        running.partition()
        await primary.federation_parts.role_exchange.fetch(destination)
        assert running.primary("dc1") == "dc1"

        await removed.wan.join([host_port(primary.wan.local().address)])
        await running.promote("dc1", force=True)
        await running.agree_on("dc1")
        # The first join may arrive while the primary's gossip still excludes dc2.
        async with asyncio.timeout(30):
            while refusals := (await running.promote("dc2")).refusals:
                assert "no server of 'dc2' responds" in refusals[-1]
                await removed.wan.join([host_port(primary.wan.local().address)])
                await asyncio.sleep(0.05)
        await running.agree_on("dc2")


async def test_refusals_name_a_remedy_and_change_nothing(tmp_path: Path) -> None:
    async with federation(tmp_path) as running:
        primary = running.servers["dc1"]
        wan = running.servers["dc2"].wan

        async def refusal(target: str, **fields: object) -> str:
            return (await running.rpc("dc2", FEDERATION_REMOVE, target=target, **fields)).refusal

        assert "federation promote" in await refusal("dc1")
        assert "choose one of dc1, dc2" in await refusal("dc9")
        assert "was not removed" in await refusal("dc2", undo=True)
        assert not await refusal("dc2", dry_run=True)
        with pytest.raises(ProconsulError, match="Permission denied"):
            await refusal("dc2", token="")
        await wan.set_tags({k: v for k, v in wan.local().tags.items() if k != "proconsul"})
        await until(lambda: not primary.router.servers("dc2")[0].is_proconsul)
        assert not await refusal("dc2", dry_run=True), "the target has no veto"
        lan = primary.lan
        await lan.set_tags({k: v for k, v in lan.local().tags.items() if k != "proconsul"})
        assert "force-leave" in await refusal("dc2")
        assert not primary.store.metadata.has_records()


async def test_the_record_alone_revokes_all_access_until_a_new_invitation(cluster: Cluster) -> None:
    """This is also what a new leader finds if its predecessor died after the first write."""
    await cluster.add_gateway()
    server, enrolled = await cluster.add_server("t1", "dc2")
    line = await cluster.invite("dc2", "client")
    in_primary = DCSpecificRequest(datacenter="dc1")
    await server.call(STATUS_LEADER, in_primary)
    plan = await cluster.first.call(
        FEDERATION_REMOVE, RemovalRequest(ROOT, target="dc2", dry_run=True)
    )
    assert (len(plan.tokens), plan.invitations) == (len(enrolled.tokens), 2)
    assert any("proconsul tls ca rotate" in exposure.commands for exposure in plan.exposures)

    grpc = partial(connected, cluster.first.config.addresses.rpc_advertise, server.network.dialer)
    async with grpc() as client:
        stream_id = await client.subscribe(1, "web", ROOT)
        await client.snapshot(stream_id)
        await cluster.first.context.update_record(ROLES, lambda _: Roles(removals={"dc2": 1}))
        with pytest.raises((EOFError, ProconsulError)):
            await client.snapshot(stream_id)
    with pytest.raises((EOFError, ProconsulError)):
        async with grpc() as client:
            await client.snapshot(await client.subscribe(1, "web", ROOT))
    await until(lambda: not any(map(cluster.has_token, enrolled.tokens.values())))
    await until(lambda: not knows(cluster.first, "dc2"))
    assert all(map(cluster.has_token, cluster.initial_tokens.values()))
    with pytest.raises(ProconsulError):
        await server.call(STATUS_LEADER, in_primary)
    await server.aclose()
    with pytest.raises(ProconsulError, match="revoked"):
        await enrol(line, applicant("late"))

    successor, _ = await cluster.add_server("t2", "dc2")
    await successor.call(STATUS_LEADER, in_primary)
    await until(lambda: knows(cluster.first, "dc2"))


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (("server.dc1.consul", "server.dc3.consul", "s1.server.DC3.consul"), {"dc3"}),
        (("server.dc1.consul", "server.dc3.consul"), {"dc1", "dc3"}),
        (("client.dc3.consul", "localhost"), {"dc3"}),
        (("server.dc3.example",), set()),
    ],
)
def test_the_most_specific_name_determines_the_datacenter(
    names: tuple[str, ...], expected: set[str]
) -> None:
    assert datacenters_of(PeerInfo(("10.0.0.1", 1), names), "consul.") == expected


@pytest.mark.parametrize("default_allows", [False, True])
def test_a_handshake_refuses_exactly_the_removed_datacenters(default_allows: bool) -> None:
    (matcher,) = allowed_identities(ServiceAccess({"web": True}, default_allows, ("dc3", "eu-1")))
    accepted = [
        name
        for name in ("dc", "dc1", "dc3", "dc30", "eu-1", "eu-2")
        if re.fullmatch(matcher.safe_regex.regex, f"spiffe://a/ns/default/dc/{name}/svc/web")
    ]
    assert accepted == ["dc", "dc1", "dc30", "eu-2"]


@pytest.mark.parametrize(
    ("datacenters", "is_refused"),
    [("dc3", True), ("dc3 dc4", True), ("dc1 dc3 dc4", False), ("dc1", False), ("", False)],
)
async def test_a_peer_is_cut_off_if_all_its_datacenters_are_removed(
    datacenters: str, is_refused: bool
) -> None:
    names = tuple(f"server.{name}.consul" for name in datacenters.split())
    stream = SimpleNamespace(peer=PeerInfo(("10.0.0.1", 1), names))
    peers = AdmittedPeers()
    steps = []

    async def handle() -> None:
        steps.append("begun")
        record = Membership(Roles(removals={"dc3": 1, "dc4": 1}))
        admission = PeerAdmission(record, identity("s1"))
        peers.refuse(admission.refusal, admission.branch_of)
        for _ in range(3):
            await asyncio.sleep(0)
        steps.append("ended")

    await peers.serve(stream, Purpose.RPC_MULTI, handle)
    await peers.serve(stream, Purpose.RPC_MULTI, handle)
    assert steps == (["begun"] if is_refused else ["begun", "ended"] * 2)


async def test_a_removal_closes_our_connections_to_the_datacenter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with leading_server() as server:
        closed: list[str] = []
        monkeypatch.setattr(server.network.connections, "disconnect", closed.append)
        server.context.membership.learn(Membership(Roles().with_removal("dc3", removed=True)))
        await until(lambda: closed == ["dc3"])


async def test_a_removal_counts_failed_servers_but_not_those_that_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with leading_server() as server:
        own = server.lan.local()
        others = [
            replace(own, name=status.name, status=status, tags={**own.tags, "dc": "dc3", "id": ""})
            for status in (MemberStatus.FAILED, MemberStatus.LEFT)
        ]
        await call(server, "FederationState.Apply", op="upsert", state=FederationState("dc3"))
        verified = [VerifiedServer(row, server_of(row), True) for row in (own, *others)]
        monkeypatch.setattr(server.network.gossip.verified_lan, "servers", lambda: verified)
        removal = await call(server, "Federation.Remove", target="dc3", dry_run=True)
        assert removal.servers == ("FAILED.dc3",)


@pytest.mark.parametrize(("target", "is_purged"), [("dc2", True), ("dc3", False), ("dc1", False)])
async def test_only_the_gateways_and_logins_of_another_removed_datacenter_are_purged(
    target: str, is_purged: bool
) -> None:
    leader = await leader_with(Roles(removals={"dc1": 1, "dc2": 1}))
    for number, name in enumerate(("dc1", "dc2", "dc3")):
        method = ACLAuthMethod(f"consul-k8s-component-auth-method-{name}", "jwt")
        login = ACLToken(
            f"aaaaaaaa-0000-4000-8000-00000000000{number}", name, auth_method=method.name
        )
        await leader.apply(MessageType.ACL_AUTH_METHOD_SET, ACLAuthMethodBatchSetRequest([method]))
        await leader.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([login]))
        state = FederationStateRequest(op="upsert", state=FederationState(datacenter=name))
        await leader.apply(MessageType.FEDERATION_STATE, state)
    await purge(leader, target)
    store = leader.store
    for rows in (TOKENS.rows(store.tables), AUTH_METHODS.rows(store.tables)):
        assert len(rows) == 3 - is_purged
    assert (store.federation.get(target).value is None) == is_purged


async def test_a_local_token_removes_no_datacenter() -> None:
    async with leading_server() as server:
        management = ACLToken(local=True, policies=[ACLLink(name="global-management")])
        token = await call(server, "ACL.TokenSet", acl_token=management)
        removal = await call(
            server, "Federation.Remove", target="dc2", force=True, token=token.secret_id
        )
        assert "a local token is not valid" in removal.refusal
