"""Only a server's certificate authenticates an epoch."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from proconsul.cluster import tls_files
from proconsul.domain.enrolment.agent_ca import Issued
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.enrolment.client import enrol
from proconsul.pki.agent_ca import new_key
from proconsul.rpc import methods
from proconsul.rpc.dialer import HopError
from proconsul.util.address import host_port
from tests.support.enrolment_support import Cluster, applicant, started_primary
from tests.support.waiting import until


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """A refused certificate is retried for the hold timeout."""
    async for started in started_primary(tmp_path, rpc_hold_timeout_s=2.0):
        yield started


async def test_a_client_that_poses_as_a_server_cannot_announce_an_epoch(cluster: Cluster) -> None:
    key = new_key()
    first = cluster.first
    got = await enrol(await cluster.invite("dc1", "client"), applicant("rogue", key=key))
    tls_files.install(cluster.directory / "rogue", key, Issued(got.certificate, "".join(got.roots)))
    rogue = await cluster.start("rogue", "dc2", {"replication": ""}, bootstrap=False)
    rogue.context.membership.learn(Membership(Roles().promoted(Promotion(9, 0, "dc2", "dc1"))))
    await cluster.add_gateway()
    await enrol(await cluster.invite("dc2"), applicant("t1", "server"))  # or nobody would dial dc2
    await rogue.wan.join([host_port(first.wan.local().address)])
    await until(lambda: first.routes.servers("dc2"))

    with pytest.raises(HopError, match="certificate"):
        await first.call(methods.FEDERATION_ROLES, RolesRequest("dc2", "rogue"))
    assert first.context.membership.roles == Roles()
