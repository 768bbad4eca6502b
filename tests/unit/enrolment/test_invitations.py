"""What an invitation gives, to whom, and how often."""

import asyncio
import logging
from contextvars import ContextVar
from copy import replace
from typing import Any

import pytest
from cryptography import x509

from proconsul.domain.acl.claims import JwtConfig
from proconsul.domain.acl.requests import ACLTokenDeleteRequest
from proconsul.domain.enrolment.auto_config import AutoConfigRequest, IntroRules, introduced_node
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.enrolment.invitations import RedeemRequest, RevokeInvitationRequest
from proconsul.domain.enrolment.machines import Enrolment, SiteRequest
from proconsul.domain.errors import (
    DomainError,
    EnrolmentRefusedError,
    GrantRefusedError,
    PermissionDeniedError,
)
from proconsul.domain.federation import machines
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.domain.federation.roles import ROLES, Promotion, Roles
from proconsul.domain.federation.token_ledger import token_hash
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment import invitations, tokens
from proconsul.enrolment.client import enrol
from proconsul.enrolment.tokens import create_cluster_token
from proconsul.gossip.core.serf.member import MemberStatus
from proconsul.pki.agent_ca import new_key
from proconsul.pki.certificates import load_certificate
from proconsul.rpc import methods
from proconsul.server.lifecycle import departure
from proconsul.server.operator import autopilot
from proconsul.util.address import host_port
from proconsul.util.refusal import Refusal
from tests.support import single_server
from tests.support.enrolment_support import (
    GOSSIP_KEY,
    ROOT,
    Cluster,
    applicant,
    started_primary,
)
from tests.support.issuer_support import Issuer, public_pem
from tests.support.waiting import until

cluster = pytest.fixture(started_primary, name="cluster")


@pytest.fixture(autouse=True)
def _quick_autopilot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(autopilot, "HEALTH_S", 0.2)
    monkeypatch.setattr(autopilot, "ROUND_S", 0.2)


def refused(reason: str) -> Any:
    return pytest.raises(EnrolmentRefusedError, match=reason)


def names(got: Enrolment) -> set[str]:
    extensions = load_certificate(got.certificate).extensions
    return {
        str(name.value)
        for name in extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    }


async def test_a_client_gets_what_it_needs_and_no_more(cluster: Cluster) -> None:
    got = await enrol(await cluster.invite("dc1", "client"), applicant("server"))
    assert (got.gossip_keys, got.bootstrap_expect) == ((GOSSIP_KEY,), 0)
    assert got.retry_join == (host_port(cluster.first.lan.local().address),)
    assert not [name for name in names(got) if name.endswith(("server.dc1.consul", "10.0.0.9"))]
    assert got.tokens.keys() == {"agent", "dns"}
    agent, dns = (cluster.first.routes.resolve_token(got.tokens[kind]) for kind in ("agent", "dns"))
    assert agent
    assert agent.node_write("server")
    assert not agent.node_write("s1")
    assert dns
    assert dns.node_read("s1")
    assert dns.service_read("web")
    assert not dns.service_write("web")
    for token in ("", *got.tokens.values()):
        for call in (
            cluster.invite(token=token),
            cluster.invitations(token),
            cluster.first.call(
                methods.INVITATION_REVOKE, RevokeInvitationRequest(token=token, id="a")
            ),
            cluster.first.call(methods.ENROLMENT_SITE, SiteRequest(token=token)),
        ):
            with pytest.raises(PermissionDeniedError):
                await call


async def test_no_secret_is_logged_and_the_invitation_is_not_stored(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "proconsul")
    line = await cluster.invite(uses=1)
    got = await enrol(line, applicant("s2", "server"))
    with refused("used up"):
        await enrol(line, applicant("s3", "server"))
    shown = f"{caplog.text} {line} {got} {await cluster.invitations()} {cluster.first.config}"
    secrets = (line.secret, GOSSIP_KEY, *got.tokens.values(), *cluster.initial_tokens.values())
    assert "enrolled a machine" in shown
    assert not [secret for secret in secrets if secret in shown]
    await cluster.first.aclose()
    stored = [path.read_bytes() for path in cluster.directory.rglob("*") if path.is_file()]
    assert any(b"secret_hash" in data for data in stored)
    assert not any(line.secret.encode() in data for data in stored)


async def test_a_hostile_request_is_refused_and_costs_no_use(cluster: Cluster) -> None:
    await cluster.add_gateway()
    line = await cluster.invite("dc1", "client")
    cases: list[tuple[dict[str, Any], str]] = [
        ({"roles": ("server",)}, "not for a server"),
        ({"roles": ("client", "gateway")}, "not for a gateway"),
        ({"roles": ()}, "role must be"),
        ({"node": "s1"}, "belongs to a server"),
        ({"node": "external"}, "living node"),
        *(
            ({"node": name}, "node name")
            for name in ("S1", "a.server", "*", 'a"', "a\n", "", "a" * 64)
        ),
        *(({"address": (host, 1)}, "IP address") for host in ("provider=aws", 'fe80::1%"', "::")),
        ({"csr": "nonsense"}, "cannot be signed"),
    ]
    for changes, reason in cases:
        request = RedeemRequest(line.secret, replace(applicant("web"), **changes))
        with refused(reason):
            await cluster.first.call(methods.INVITATION_REDEEM, request)
    (stored,) = invitations.invitations_to(cluster.first.context, "dc1")
    with refused("does not know"):
        await enrol(replace(line, secret=stored.secret_hash), applicant("web"))
    assert (await enrol(replace(line, datacenter="dc9"), applicant("web"))).datacenter == "dc1"


async def test_an_invitation_expires_by_time_revocation_or_promotion(cluster: Cluster) -> None:
    expired, revoked, void = [await cluster.invite(ttl_ns=ttl) for ttl in (1, 10**12, 10**13)]
    machine = applicant("g1", "gateway")
    got = await enrol(revoked, machine)
    request = RevokeInvitationRequest(token=ROOT, id=(await cluster.invitations())[1].id)
    assert await cluster.first.call(methods.INVITATION_REVOKE, request)
    returned = Roles().promoted(Promotion(2, 0, "dc1", "dc2"))
    await cluster.first.context.update_record(ROLES, lambda _: returned)
    await until(lambda: cluster.first.context.membership.roles.latest.epoch)
    for line, reason in ((expired, "expired at"), (revoked, "revoked"), (void, "primary changed")):
        with refused(reason):
            await enrol(line, machine)
    assert [row.status for row in await cluster.invitations()] == ["expired", "revoked", "void"]
    assert cluster.has_token(got.tokens["gateway"])


async def test_concurrent_machines_share_neither_a_use_nor_a_name(cluster: Cluster) -> None:
    line = await cluster.invite("dc1", "client", uses=2)
    others = [await cluster.invite("dc1", "client") for _ in range(3)]
    for attempts, admitted in (
        ([enrol(line, applicant(f"web{n}")) for n in range(5)], 2),
        ([enrol(other, applicant("db")) for other in others], 1),
    ):
        results = await asyncio.gather(*attempts, return_exceptions=True)
        assert sum(isinstance(result, Enrolment) for result in results) == admitted
        refusals = [result for result in results if isinstance(result, EnrolmentRefusedError)]
        assert len(refusals) == len(attempts) - admitted


async def test_the_same_key_repeats_its_join_but_gets_no_second_name(cluster: Cluster) -> None:
    line = await cluster.invite("dc1", "client")
    key = new_key()
    got = await enrol(line, applicant("web", key=key))
    for again in (line, await cluster.invite("dc1", "client")):
        assert (await enrol(again, applicant("web", key=key))).tokens == got.tokens
    for other in (applicant("db", key=key), applicant("web")):
        with refused("used up"):
            await enrol(line, other)


async def test_a_join_that_is_interrupted_after_any_write_can_be_finished(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = await cluster.invite("dc1", "gateway")
    machine = applicant("g1", "gateway")
    context = cluster.first.context
    apply = context.apply
    pending = [MessageType.SYSTEM_METADATA, MessageType.ACL_POLICY_SET, MessageType.ACL_TOKEN_SET]
    is_join = ContextVar("is_join", default=False)  # The leader's own routines write, too.
    is_join.set(True)

    async def interrupted(type_: MessageType, request: Any, **options: bool) -> Any:
        result = await apply(type_, request, **options)
        if is_join.get() and type_ in pending:
            pending.remove(type_)
            raise DomainError("interrupted")
        return result

    monkeypatch.setattr(context, "apply", interrupted)
    while pending:
        with pytest.raises(DomainError, match="interrupted"):
            await cluster.first.call(methods.INVITATION_REDEEM, RedeemRequest(line.secret, machine))
    got = await enrol(line, machine)
    held = [row.id for row in (await tokens.stored_rows(context)).values() if row.node == "g1"]
    assert sorted(held) == sorted(map(token_hash, got.tokens.values()))


@pytest.mark.ci
async def test_a_new_leader_finishes_a_join_and_replaces_the_dead_one(cluster: Cluster) -> None:
    second, _ = await cluster.add_server("s2")
    line = await cluster.invite("dc1", "client")
    machine = applicant("web")
    got = await enrol(line, machine)
    with refused("living node"):
        await enrol(await cluster.invite(), applicant("s2", "server"))
    await until(
        lambda: [peer.suffrage for peer in second.raft.configuration()[0].servers] == [0, 0]
    )
    await departure.hand_over(cluster.first.raft)
    await until(lambda: second.ready_for_consistent_reads)
    await cluster.first.lan.leave()
    await until(lambda: second.store.catalog.node_row("s1") is None)
    await cluster.first.aclose()
    cluster.first = second
    assert (await enrol(line, machine)).tokens == got.tokens

    await until(lambda: (old := second.lan.member("s1")) and old.status is MemberStatus.LEFT)
    with refused("belongs to a server"):
        await enrol(await cluster.invite("dc1", "client"), applicant("s1"))
    assert (await enrol(await cluster.invite(), applicant("s1", "server"))).bootstrap_expect == 0
    assert not any(map(cluster.has_token, cluster.initial_tokens.values()))
    with refused("not known to be dead"):
        await enrol(await cluster.invite(), applicant("s1", "server"))


@pytest.mark.ci
async def test_the_printed_remedy_releases_a_reserved_name(cluster: Cluster) -> None:
    line = await cluster.invite("dc1", "client", uses=2)
    lost = await enrol(line, applicant("web"))
    with refused("machines revoke -force -keep-invitation dc1/web"):
        await enrol(line, applicant("web"))
    request = machines.RevokeRequest(ROOT, node="web", force=True, keep_invitation=True)
    await cluster.first.call(methods.MACHINES_REVOKE, request)
    await enrol(line, applicant("web"))
    assert not cluster.has_token(lost.tokens["dns"])


@pytest.mark.ci
async def test_a_new_datacenter_forms_through_a_gateway_in_any_order(cluster: Cluster) -> None:
    with pytest.raises(DomainError, match="no mesh gateway"):
        await cluster.invite("dc2")
    await cluster.add_gateway()
    with pytest.raises(DomainError, match="no datacenter dc2"):
        await cluster.invite("dc2", "client")
    line = await cluster.invite("dc2", servers=2)
    later = await cluster.invite("dc2")
    got = [
        await enrol(line, applicant("g1", "gateway", host="10.0.0.9")),
        await enrol(line, applicant("s1", "server", host="10.0.0.1")),
        await enrol(later, applicant("s2", "server", host="10.0.0.2")),
        await enrol(line, applicant("s3", "server", host="10.0.0.3")),
    ]
    assert [(row.bootstrap_expect, sorted(row.retry_join)) for row in got] == [
        (0, []),
        (2, ["10.0.0.9:8301"]),
        (2, ["10.0.0.1:8301", "10.0.0.9:8301"]),
        (0, ["10.0.0.1:8301", "10.0.0.2:8301"]),
    ]
    assert {"server.dc2.consul", "s1.server.dc2.consul"} < names(got[1])
    assert got[1].primary_gateways == (host_port(line.gateways[0]),)

    await cluster.first.call(methods.FEDERATION_REMOVE, RemovalRequest(ROOT, target="dc2"))
    assert not any(cluster.has_token(secret) for row in got for secret in row.tokens.values())
    assert all(map(cluster.has_token, cluster.initial_tokens.values()))
    with refused("revoked"):
        await enrol(line, applicant("s4", "server"))


@pytest.mark.ci
async def test_a_client_of_a_secondary_needs_only_its_own_servers(cluster: Cluster) -> None:
    await cluster.add_gateway()
    secondary, _ = await cluster.add_server("t1", "dc2")
    await until(lambda: cluster.first.router.has_datacenter("dc2"))
    line = await cluster.invite("dc2", "client", uses=2)
    # The first address stands for a server of another datacenter with the same private address.
    local = replace(
        line, gateways=(), servers=(cluster.first.config.addresses.rpc_advertise, *line.servers)
    )
    got = await enrol(local, applicant("web"))
    assert got.retry_join[0] == host_port(secondary.lan.local().address)

    await secondary.aclose()
    with pytest.raises(DomainError, match="cannot check whether the name db is free"):
        await cluster.first.call(
            methods.INVITATION_REDEEM, RedeemRequest(line.secret, applicant("db"))
        )
    await enrol(await cluster.invite("dc2", "gateway"), applicant("g2", "gateway"))


async def test_revoked_initial_tokens_stay_revoked(cluster: Cluster) -> None:
    for accessor in await tokens.stored_rows(cluster.first.context):
        await cluster.first.call(
            methods.ACL_TOKEN_DELETE, ACLTokenDeleteRequest(ROOT, token_id=accessor)
        )
    await tokens.create_initial_tokens(cluster.first.context)
    assert not any(map(cluster.has_token, cluster.initial_tokens.values()))


async def test_a_removed_datacenter_needs_a_new_invitation(cluster: Cluster) -> None:
    await cluster.add_gateway()
    line = await cluster.invite("dc2")
    context = cluster.first.context
    got = await enrol(line, applicant("t1", "server"))
    await context.update_record(ROLES, lambda _: Roles().with_removal("dc2", removed=True))
    with refused("removed"):
        await enrol(line, applicant("t2", "server"))
    await until(lambda: not any(map(cluster.has_token, got.tokens.values())))
    assert (
        await enrol(await cluster.invite("dc2"), applicant("t1", "server"))
    ).bootstrap_expect == 1


async def test_invitations_are_limited_and_cannot_resize_a_running_datacenter(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(invitations, "INVITATIONS_MAX", 1)
    with pytest.raises(DomainError, match="only to the servers of a new datacenter"):
        await cluster.invite(servers=3)
    await cluster.invite()
    with pytest.raises(DomainError, match="invitations already"):
        await cluster.invite()


async def test_two_datacenters_cannot_share_a_cluster_token(cluster: Cluster) -> None:
    secret = "cccccccc-0000-4000-8000-000000000001"
    await create_cluster_token(cluster.first.context, "dc2", secret)
    line = await cluster.invite("dc1", "server")
    request = RedeemRequest(line.secret, replace(applicant("pod", "server"), cluster_token=secret))
    with refused("is that of dc2"):
        await cluster.first.call(methods.INVITATION_REDEEM, request)


async def test_only_a_server_gets_a_cluster_token_and_only_with_a_uuid(cluster: Cluster) -> None:
    secret = "cccccccc-0000-4000-8000-000000000001"

    async def redeem(role: str, token: str) -> None:
        line = await cluster.invite("dc1", role)
        request = RedeemRequest(line.secret, replace(applicant("pod", role), cluster_token=token))
        await cluster.first.call(methods.INVITATION_REDEEM, request)

    for role, token in (("client", secret), ("gateway", secret), ("server", "weak")):
        with refused("must be a UUID, and is only for servers"):
            await redeem(role, token)
        assert not cluster.has_token(token)
    await redeem("server", secret)
    assert cluster.has_token(secret)


async def test_an_old_server_prevents_grants_but_not_withdrawals(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await enrol(await cluster.invite("dc1", "client"), applicant("n1"))
    server = cluster.first
    grant = GrantRequest(ROOT, target="dc1", node="n1", services=("web",))
    assert await server.call(methods.MACHINES_GRANT, grant) == ["web"]
    monkeypatch.setattr(
        server.context.replicas, "refusal_anywhere", lambda *_: Refusal("s2 is too old")
    )
    with pytest.raises(GrantRefusedError, match="s2 is too old"):
        await server.call(methods.MACHINES_GRANT, replace(grant, services=("db",)))
    assert await server.call(methods.MACHINES_GRANT, replace(grant, withdraw=True)) == []


async def test_grants_need_the_managed_ca() -> None:
    async with single_server.leading_server() as server:
        with pytest.raises(GrantRefusedError, match="agent_ca"):
            await single_server.call(
                server, "Machines.Grant", target="dc1", node="s1", services=("web",)
            )


async def test_a_jwt_introduces_a_node_only_if_all_assertions_hold() -> None:
    issuer = Issuer()
    jwt = JwtConfig(
        [public_pem(issuer.key)],
        jwt_supported_algs=["ES256"],
        bound_audiences=["consul"],
        claim_mappings={"sub": "node", "team": "team"},
    )
    rules = IntroRules(jwt, ('value.node == "${node}"', 'value.team == "ops"'))
    async with single_server.leading_server(auto_config_rules=rules) as server:

        async def introduce(**claims: str) -> str:
            request = AutoConfigRequest("dc1", "web", jwt=issuer.sign(**claims))
            secret = (await server.call(methods.AUTO_CONFIG_REQUEST, request)).agent_token
            return introduced_node(server.store.acl.token_by_secret(secret).value)

        for node, team in (("db", "ops"), ("web", "sales")):
            with pytest.raises(PermissionDeniedError, match="Failed JWT claim assertion"):
                await introduce(sub=node, team=team)
        assert await introduce(sub="web", team="ops") == "web"
