"""Only a machine that was invited as an edge gets the identity that reads the keys of sites.

See docs/design/calls.md.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from proconsul.compat.releases import CONSUL_1_16
from proconsul.domain.catalog.types import API_GATEWAY, NodeService
from proconsul.domain.enrolment.grants import Grant, GrantRequest
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation.roles import Roles
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.requests import ConfigEntryQuery
from proconsul.enrolment.branch_grants import changed_roles
from proconsul.enrolment.client import enrol
from proconsul.enrolment.edge_role import check_edge, check_edge_name
from proconsul.publishing.certificates import SiteCertificate
from proconsul.publishing.listeners import with_certificates
from proconsul.rpc import methods
from tests.support.certs import TestAuthority
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.listed_machines import leader_with
from tests.support.trust_values import machine, record
from tests.unit.enrolment.test_reach_of_tokens import add_gateways, is_allowed, registration


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with asynccontextmanager(started_primary)(tmp_path, connect_enabled=True) as started:
        yield started


async def test_the_token_of_an_edge_reads_its_keys_and_writes_only_its_registration(
    cluster: Cluster, tmp_path: Path
) -> None:
    server = cluster.first
    tokens = (await enrol(await cluster.invite("dc1", "edge"), applicant("e1", "edge"))).tokens
    files = TestAuthority(tmp_path).issue("a", ["a.test"])
    certificate = kinds.InlineCertificateConfigEntry(
        name="a",
        certificate=Path(files.certificate).read_text(),
        private_key=Path(files.key).read_text(),
    )
    reference = SiteCertificate.of_inline(certificate).reference
    gateway = with_certificates(kinds.APIGatewayConfigEntry(name="edge"), [reference])
    for entry in (certificate, gateway, kinds.ServiceConfigEntry(name="edge")):
        write = (
            methods.CONFIG_ENTRY_APPLY,
            ConfigEntryRequest(op="upsert", datacenter="", entry=entry),
        )
        assert not await is_allowed(server, tokens["edge"], *write)
        assert await is_allowed(server, ROOT, *write)
    query = ConfigEntryQuery(token=tokens["edge"], kind=certificate.KIND, name="a")
    assert (await server.call(methods.CONFIG_ENTRY_GET, query)).entry.private_key
    for kind in ("agent", "dns"):
        assert not await is_allowed(server, tokens[kind], methods.CONFIG_ENTRY_GET, query)

    await add_gateways(server, "e1", "e2")
    service = NodeService(kind=API_GATEWAY, id="edge", service="edge", port=8444)
    assert await is_allowed(server, tokens["edge"], *registration("e1", service=service))
    assert not await is_allowed(server, tokens["edge"], *registration("e2", service=service))


async def test_no_other_invitation_or_grant_gives_the_name_of_the_edge(cluster: Cluster) -> None:
    server = cluster.first
    with pytest.raises(EnrolmentRefusedError, match="not for an edge"):
        await enrol(await cluster.invite("dc1"), applicant("e1", "edge"))
    for name in ("edge", "Edge", "*", "e*"):
        with pytest.raises(DomainError, match="service name"):
            await cluster.invite("dc1", "client", services=(name,))
        grant = GrantRequest(token=ROOT, target="dc1", node="s1", services=(name,))
        with pytest.raises(DomainError, match="service name"):
            await server.call(methods.MACHINES_GRANT, grant)
    to_branch = GrantRequest(target="shop1", services=("edge",), to_branch=True)
    with pytest.raises(DomainError, match="reserved"):
        changed_roles(Roles().with_branch("shop1"), to_branch, "dc1")
    assert "no private keys" in check_edge(server.context, "shop1", is_branch=True).reason


async def test_a_grant_of_an_earlier_release_has_to_end_before_the_first_edge(
    cluster: Cluster,
) -> None:
    membership = cluster.first.context.membership
    line = await cluster.invite("dc1", "edge")
    (holder,) = membership.refresh().members("dc1", "s1")
    await membership.commit(Grant(holder.enrolment_id, "edge", changes=1))
    with pytest.raises(EnrolmentRefusedError, match="machines withdraw dc1/s1 edge"):
        await enrol(line, applicant("e1", "edge"))
    withdrawal = GrantRequest(
        token=ROOT, target="dc1", node="s1", services=("edge",), withdraw=True
    )
    await cluster.first.call(methods.MACHINES_GRANT, withdrawal)
    assert "edge" in (await enrol(line, applicant("e1", "edge"))).tokens


async def test_no_edge_is_invited_while_a_server_does_not_know_the_role() -> None:
    leader = await leader_with()
    assert check_edge(leader, "dc1", is_branch=False) is None
    leader.run_beside(CONSUL_1_16)
    assert "does not know the role edge" in check_edge(leader, "dc1", is_branch=False).reason


def test_an_application_named_edge_in_a_branch_is_no_obstacle() -> None:
    till = machine("till", "shop", "client")
    rows = machine("s1", "dc1"), till, Grant(till.enrolment_id, "edge", 1)
    assert check_edge_name(record(*rows))
    assert not check_edge_name(record(*rows, Roles().with_branch("shop")))
