"""A listed machine changes its roles by redeeming an invitation with the key that it has.

See docs/design/certificates.md.
"""

from copy import replace
from unittest import mock

import pytest

from proconsul.domain.enrolment.invitations import RedeemRequest
from proconsul.domain.enrolment.machines import Applicant
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from proconsul.enrolment import redemption, roles
from proconsul.pki.agent_ca import new_key
from proconsul.pki.token_claims import sign_claim
from proconsul.rpc import methods
from proconsul.util.refusal import Refusal
from tests.support.enrolment_support import Cluster, applicant, started_primary

cluster = pytest.fixture(started_primary, name="cluster")


async def redeem(cluster: Cluster, secret: str, request: Applicant, *signer: str) -> str:
    """Returns the new certificate. `signer` is the certificate and the key that sign the request."""
    if signer:
        request = replace(request, proof=sign_claim(request.role_claim(secret), *signer))
    enrolment = await cluster.first.call(methods.INVITATION_REDEEM, RedeemRequest(secret, request))
    return enrolment.certificate


async def test_a_machine_changes_only_its_own_roles_and_may_repeat_that(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(roles, "free_vote", free_vote := mock.AsyncMock())
    key = new_key()
    line = await cluster.invite("dc1", "client")
    for _ in range(2):  # It may have lost the first response.
        own = await redeem(cluster, line.secret, applicant("web", key=key)), key
    secret = (await cluster.invite("dc1", "gateway")).secret
    with pytest.raises(EnrolmentRefusedError, match="only its own roles"):
        await redeem(cluster, secret, applicant("other", "gateway"), *own)
    assert "only its own roles" in caplog.text
    for _ in range(2):
        await redeem(cluster, secret, applicant("web", "gateway", key), *own)
    (row,) = cluster.first.context.membership.current.members("dc1", "web")
    assert row.roles == ("gateway",)
    assert free_vote.await_count == 1


async def test_only_a_machine_that_becomes_an_edge_needs_a_datacenter_that_can_have_one(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_edge = mock.Mock(return_value=None)
    monkeypatch.setattr(redemption, "check_edge", check_edge)
    key = new_key()
    secret = (await cluster.invite("dc1", "client")).secret
    own = await redeem(cluster, secret, applicant("door", key=key)), key
    assert not check_edge.called
    membership = cluster.first.context.membership
    (row,) = membership.current.members("dc1", "door")
    await membership.commit(replace(row, roles=("edge",), enrolled_s=row.enrolled_s + 1))
    check_edge.return_value = Refusal("no edges here")
    secret = (await cluster.invite("dc1", "gateway")).secret
    await redeem(
        cluster, secret, replace(applicant("door", key=key), roles=("gateway", "edge")), *own
    )


async def test_a_branch_is_asked_once_to_free_a_vote(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(roles, "free_vote", free_vote := mock.AsyncMock())
    await cluster.add_gateway()
    shop = Roles(relaying=Topology(1, ("dc1",))).with_branch("shop")
    await cluster.first.context.membership.commit(shop)
    key = new_key()
    secret = (await cluster.invite("shop")).secret
    own = await redeem(cluster, secret, applicant("t1", "server", key)), key
    secret = (await cluster.invite("shop", "gateway")).secret
    both = replace(applicant("t1", key=key), roles=("server", "gateway"))
    await redeem(cluster, secret, both, *own)
    assert free_vote.await_count == 1
