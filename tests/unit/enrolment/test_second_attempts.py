"""Machines and datacenters that come back after they were admitted, revoked, lost or removed."""

from __future__ import annotations

import pytest

from proconsul.domain.enrolment.invitations import InviteRequest
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.enrolment.agent_ca.signing import ca_state
from proconsul.enrolment.client import enrol
from proconsul.pki.agent_ca import new_key
from proconsul.rpc import methods
from proconsul.testing.waiting import until
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary

cluster = pytest.fixture(started_primary, name="cluster")


async def warning(cluster: Cluster) -> str:
    request = InviteRequest(token=ROOT, target="dc2")
    return " ".join((await cluster.first.call(methods.INVITATION_CREATE, request)).warnings)


async def test_a_gateway_cannot_repeat_its_join_as_a_server(cluster: Cluster) -> None:
    line, key = await cluster.invite(uses=1), new_key()
    await enrol(line, applicant("g1", "gateway", key))
    with pytest.raises(EnrolmentRefusedError, match="enrolled as a gateway"):
        await enrol(line, applicant("g1", "server", key))


async def test_a_machine_that_never_started_is_revoked_with_its_key_and_its_invitation(
    cluster: Cluster,
) -> None:
    line, thief = await cluster.invite("dc1", "client", uses=2), applicant("web")
    await enrol(line, thief)
    await cluster.first.call(methods.MACHINES_REVOKE, RevokeRequest(token=ROOT, node="web"))
    with pytest.raises(EnrolmentRefusedError, match=r"invitation \w+ was revoked"):
        await enrol(line, applicant("db"))
    new = await cluster.invite("dc1", "client")
    with pytest.raises(EnrolmentRefusedError, match="key of web was revoked"):
        await enrol(new, thief)
    await enrol(new, applicant("web"))


async def test_an_invitation_says_how_to_rebuild_a_lost_datacenter(cluster: Cluster) -> None:
    await cluster.add_gateway()
    assert not await warning(cluster)
    server, _ = await cluster.add_server("t1", "dc2")
    await until(lambda: len(ca_state(cluster.first.context).trust.signers) == 2)
    await server.aclose()
    assert "runbooks/lost-datacenter.md" in await warning(cluster)

    await cluster.first.call(methods.FEDERATION_REMOVE, RemovalRequest(ROOT, target="dc2"))
    await until(lambda: not cluster.first.router.has_datacenter("dc2"))
    assert "Erase the old machines" in await warning(cluster)
    founder = await enrol(await cluster.invite("dc2"), applicant("t1", "server"))
    assert founder.bootstrap_expect == 1
