"""Machines and datacenters that come back after they were admitted, revoked, lost or removed."""

from copy import replace

import pytest

from proconsul.cluster import tls_files
from proconsul.domain.enrolment.invitations import InviteRequest
from proconsul.domain.enrolment.machines import NEEDS_STATE, STARTS_EMPTY, Site
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.exclusions import removed_holders
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.enrolment import provisioning, tokens
from proconsul.enrolment.agent_ca.signing import ca_state
from proconsul.enrolment.client import enrol
from proconsul.pki.agent_ca import new_key
from proconsul.pki.token_claims import sign_claim
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.util import defaults
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.waiting import until

cluster = pytest.fixture(started_primary, name="cluster")


async def warning(cluster: Cluster) -> str:
    request = InviteRequest(token=ROOT, target="dc2")
    return " ".join((await cluster.first.call(methods.INVITATION_CREATE, request)).warnings)


async def test_a_gateway_cannot_repeat_its_join_as_a_server(cluster: Cluster) -> None:
    line = await cluster.invite(uses=1)
    key = new_key()
    await enrol(line, applicant("g1", "gateway", key))
    with pytest.raises(EnrolmentRefusedError, match="enrolled as a gateway"):
        await enrol(line, applicant("g1", "server", key))


async def test_a_machine_that_never_started_is_revoked_with_its_key_and_its_invitation(
    cluster: Cluster,
) -> None:
    line = await cluster.invite("dc1", "client", uses=2)
    thief = applicant("web")
    await enrol(line, thief)
    await cluster.first.call(methods.MACHINES_REVOKE, RevokeRequest(token=ROOT, node="web"))
    with pytest.raises(EnrolmentRefusedError, match=r"invitation \w+ was revoked"):
        await enrol(line, applicant("db"))
    new = await cluster.invite("dc1", "client")
    with pytest.raises(EnrolmentRefusedError, match="key of web was revoked"):
        await enrol(new, thief)
    await enrol(new, applicant("web"))


@pytest.mark.ci
async def test_an_invitation_says_how_to_rebuild_a_lost_datacenter(cluster: Cluster) -> None:
    await cluster.add_gateway()
    assert not await warning(cluster)
    server, _ = await cluster.add_server("t1", "dc2")
    await until(lambda: len(ca_state(cluster.first.context).trust.signers) == 2)
    await server.aclose()
    assert "runbooks/lost-datacenter.md" in await warning(cluster)

    await cluster.first.call(methods.FEDERATION_REMOVE, RemovalRequest(ROOT, target="dc2"))
    await until(lambda: not cluster.first.router.has_datacenter("dc2"))
    text = await warning(cluster)
    assert "our proxies still refuse the certificates of its old services" in text
    assert "dc2.0" in removed_holders(cluster.first.context.membership.roles)
    assert "Erase the old machines" in text
    founder = await enrol(await cluster.invite("dc2"), applicant("t1", "server"))
    assert founder.bootstrap_expect == 1


async def test_a_machine_that_is_revoked_during_its_enrolment_gets_no_secrets(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def issue_and_revoke(context: ServerContext, row: ListedMachine) -> dict[str, str]:
        secrets = await tokens.issue_tokens(context, row)
        if row.node == "thief":
            await context.membership.commit(
                Revocation(Revoked.MACHINE, row.enrolment_id, row.enrolled_s, "stolen")
            )
        return secrets

    monkeypatch.setattr(provisioning, "issue_tokens", issue_and_revoke)
    line = await cluster.invite("dc1", "client", uses=2)
    with pytest.raises(EnrolmentRefusedError, match="thief was revoked, or dc1 was removed"):
        await enrol(line, applicant("thief"))
    assert cluster.has_token((await enrol(line, applicant("web"))).tokens["agent"])


def test_a_datacenter_gives_up_its_state_only_if_it_is_lost_and_on_request() -> None:
    def founders(start: str, problem: str) -> int:
        server = replace(applicant("t1", "server"), start=start)
        site = Site("dc2", (), (), (), (), problem=problem)
        roster = provisioning.Roster((), ())
        return provisioning.plan(
            server, "key", site, roster, permitted_roles=["server"], founders=3, now_ns=0
        ).bootstrap_expect

    with pytest.raises(EnrolmentRefusedError, match="dc2 has no other server"):
        founders(NEEDS_STATE, problem="no path")
    with pytest.raises(EnrolmentRefusedError, match="dc2 still has a leader"):
        founders(STARTS_EMPTY, problem="")
    assert founders(STARTS_EMPTY, problem="no path") == 1
    assert founders(NEEDS_STATE, problem="") == 0


async def become_client(
    cluster: Cluster, node: str, certificate: str, key: str, *, signer: str
) -> None:
    line = await cluster.invite("dc1", "client")
    client = applicant(node, "client", key)
    proof = sign_claim(client.role_claim(line.secret), certificate, signer)
    await enrol(line, replace(client, proof=proof))


async def test_only_its_own_key_changes_the_roles_of_a_machine(cluster: Cluster) -> None:
    key = new_key()
    got = await enrol(await cluster.invite(), applicant("s2", "server", key))
    with pytest.raises(EnrolmentRefusedError, match="not signed"):
        await become_client(cluster, "s2", got.certificate, key, signer=new_key())
    assert cluster.first.context.membership.ledger.restorable(got.tokens["replication"])
    await become_client(cluster, "s2", got.certificate, key, signer=key)
    assert not cluster.first.context.membership.ledger.restorable(got.tokens["replication"])
    await until(lambda: not cluster.has_token(got.tokens["replication"]))


async def test_a_server_that_the_quorum_needs_keeps_its_role(cluster: Cluster) -> None:
    await enrol(await cluster.invite(), applicant("never-started", "server"))
    pem = (cluster.directory / "s1" / defaults.AGENT_CERT_FILE).read_text()
    start = pem.rindex("-----BEGIN")
    certificate = pem[:start]
    key = pem[start:]
    with pytest.raises(EnrolmentRefusedError, match="dc1 would lose its quorum"):
        await become_client(cluster, "s1", certificate, key, signer=key)
    assert cluster.first.context.membership.ledger.restorable(cluster.initial_tokens["replication"])


async def test_an_enrolment_without_a_listing_deletes_the_earlier_listing(cluster: Cluster) -> None:
    key = new_key()
    data = cluster.directory / "web"
    got = await enrol(await cluster.invite("dc1", "client"), applicant("web", key=key))
    tls_files.install_enrolment(data, key, got)
    assert tls_files.read_listing(data)
    tls_files.install_enrolment(data, key, replace(got, membership=None))
    assert tls_files.read_listing(data) is None
