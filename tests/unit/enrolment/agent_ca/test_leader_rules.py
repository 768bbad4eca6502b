"""What the leader of the agents' CA lists, renews and readmits in each phase, without a network."""

import logging
from contextlib import nullcontext
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import UNSET

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AGENTS,
    AgentCaState,
    AgentName,
    AgentRecord,
    Progress,
    Readmission,
    SignedRequest,
    Signer,
    Trust,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import MACHINES, Membership, Row
from proconsul.domain.federation.membership_rows import ListedMachine, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.tombstones import TombstoneBatch, TombstoneGroup, fingerprint
from proconsul.enrolment.agent_ca import listing, readmission
from proconsul.enrolment.agent_ca.renewal import AgentRegistry
from proconsul.enrolment.agent_ca.signing import NoSignerError
from proconsul.gossip.core.serf import MemberStatus
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import sign_listing
from proconsul.pki.agent_proofs import claims_of, sign_request
from proconsul.pki.certificates import CertificateError, utc
from proconsul.rpc.table import Call, Empty
from tests.support.listed_machines import leader_with
from tests.support.trust_values import POLICY, SECONDARY_SIGNER, machine, record, revocation

NOW = utc(1_600_000_000 * 10**9)
OLD = agent_ca.create_root(1, NOW)
NEW = agent_ca.create_root(2, NOW, OLD)
STRANGER = agent_ca.create_root(1, NOW)
STABLE = Trust().with_root("dc1", OLD)
TRUSTING = STABLE.with_root("dc1", NEW)
REISSUING = TRUSTING.advanced()
RETIRING = REISSUING.advanced()
KEY = agent_ca.new_key()
CSR = agent_ca.signing_request(KEY)
NAME = AgentName("dc1", "web", addresses=("10.0.0.1",))
CALL = Call(NOBODY, None)


def signed_request(signer: Signer, name: AgentName = NAME, **fields: Any) -> SignedRequest:
    chain = agent_ca.sign_agent(signer, name, "consul", CSR, NOW, 86400)
    return sign_request(SignedRequest(csr=CSR, **fields), chain + KEY)


HELD = claims_of(signed_request(OLD).certificate)
WEB = machine("web", "dc1", "client", key_id=HELD.key_id)
SERVER = replace(WEB, roles=("server",))


async def leader_in(trust: Trust, *rows: Row, signers: tuple[Signer, ...] = (OLD, NEW)) -> Any:
    leader = await leader_with(trust, *rows)
    await leader.put_record(AGENT_CA, AgentCaState(trust, signers))
    return leader


def registry(leader: Any, **statuses: MemberStatus) -> AgentRegistry:
    members = [SimpleNamespace(name=name, status=status) for name, status in statuses.items()]
    return AgentRegistry(leader, Mock(members=lambda: members))


@pytest.mark.parametrize(
    ("trust", "signer", "fields", "is_issued", "is_confirmed"),
    [
        (STABLE, OLD, {}, False, True),
        (STABLE, OLD, {"is_due": True}, True, True),
        (STABLE, OLD, {"step": "earlier"}, False, False),
        (STABLE, STRANGER, {}, True, False),
        (TRUSTING, STRANGER, {}, True, True),
        (REISSUING, OLD, {}, True, False),
        (REISSUING, NEW, {}, False, True),
    ],
)
async def test_an_agent_confirms_a_step_only_with_the_certificate_that_it_requires(
    trust: Trust, signer: Signer, fields: dict[str, Any], is_issued: bool, is_confirmed: bool
) -> None:
    leader = await leader_in(trust, WEB)
    response = await registry(leader).renew(
        signed_request(signer, **{"step": trust.step} | fields), CALL
    )
    assert bool(response.certificate) == is_issued
    assert leader.store.metadata.get(AGENTS, "web").value.step == (
        trust.step if is_confirmed else ""
    )


async def test_a_leader_without_a_signer_fails_only_for_a_certificate_that_is_not_trusted() -> None:
    agents = registry(await leader_in(REISSUING, WEB, signers=(OLD,)))
    assert not (await agents.renew(signed_request(OLD), CALL)).certificate
    with pytest.raises(NoSignerError):
        await agents.renew(signed_request(STRANGER), CALL)


@pytest.mark.parametrize(
    ("listed", "signer", "is_kept"),
    [(WEB, OLD, True), (WEB, STRANGER, False), (SERVER, STRANGER, True)],
)
async def test_only_a_server_keeps_an_address_that_no_signer_has_certified(
    listed: ListedMachine, signer: Signer, is_kept: bool
) -> None:
    request = signed_request(signer, replace(NAME, is_server=listed.is_server), is_due=True)
    response = await registry(await leader_in(STABLE, listed)).renew(request, CALL)
    assert ("10.0.0.1" in claims_of(response.certificate).name.addresses) == is_kept


async def test_a_rotation_waits_for_each_member_that_is_there_or_in_raft() -> None:
    present = dict.fromkeys(("done", "behind", "unknown", "revoked"), MemberStatus.ALIVE)
    rows = {node: machine(node, "dc1", "client") for node in (*present, "left", "s2")}
    leader = await leader_in(TRUSTING, *rows.values(), revocation(rows["revoked"]))
    leader.run_beside(THIS_BUILD)
    for node, trust in (("done", TRUSTING), ("behind", STABLE)):
        await leader.put_record(AGENTS, AgentRecord(NAME, (), 0, trust.step), node)
    progress = await registry(leader, **present).report()
    assert (progress.done, progress.gone, progress.has_signer) == (
        ("done",),
        ("left", "revoked"),
        True,
    )
    assert [node for node, _ in progress.waiting] == ["behind", "s2", "unknown"]
    assert await registry(await leader_with()).report() == Progress()


async def test_clients_get_the_present_servers() -> None:
    leader = await leader_in(STABLE)
    agents = registry(leader)
    assert not Membership.decode(await agents.servers(Empty(), CALL)).machines
    await leader.membership.commit(SERVER)
    assert Membership.decode(await agents.servers(Empty(), CALL)).servers() == [SERVER]


@pytest.mark.parametrize(
    ("datacenter", "retire_after_s", "fields"),
    [("dc1", 0, (UNSET, UNSET)), ("shop", 60, (True, 60))],
)
async def test_a_listing_has_the_later_fields_only_if_it_needs_them(
    datacenter: str, retire_after_s: int, fields: tuple[Any, Any]
) -> None:
    leader = await leader_in(STABLE, Roles().with_branch("shop"))
    row = listing.new_listing(
        leader,
        datacenter,
        "web",
        "key",
        ("client",),
        enrolment_id="id",
        retire_after_s=retire_after_s,
    )
    assert (row.branch, row.retire_after_s) == fields


LISTED = sign_listing(OLD, WEB)
WITH_NEW_ROLES = sign_listing(OLD, replace(WEB, roles=("client", "gateway"), enrolled_s=9))


@pytest.mark.parametrize(
    ("known", "shown", "is_learned"),
    [
        ((), LISTED, True),
        ((LISTED,), WITH_NEW_ROLES, True),
        ((LISTED,), LISTED, False),
        ((WITH_NEW_ROLES,), LISTED, False),
    ],
    ids=["missing", "later", "same", "earlier"],
)
async def test_the_leader_learns_a_row_that_a_machine_shows_if_it_is_new(
    known: tuple[ListedMachine, ...],
    shown: ListedMachine,
    is_learned: bool,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    found = await listing.recognise(await leader_in(STABLE, *known), HELD, MACHINES.encode(shown))
    assert found == (shown if is_learned else known[0])
    assert ("listed a machine that the record lacked" in caplog.text) == is_learned


@pytest.mark.parametrize(
    ("known", "shown", "problem"),
    [
        ((), sign_listing(STRANGER, WEB), "is not listed"),
        (
            (TombstoneBatch("dc1", 0, (TombstoneGroup(fingerprint(Revoked.KEY, WEB.key_id)),)),),
            LISTED,
            "is revoked",
        ),
    ],
    ids=["forged", "pruned"],
)
async def test_a_forged_or_pruned_row_lists_no_machine(
    known: tuple[Row, ...], shown: ListedMachine, problem: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    with pytest.raises(DomainError, match=problem):
        await listing.recognise(await leader_in(STABLE, *known), HELD, MACHINES.encode(shown))
    assert "listed a machine" not in caplog.text


def test_a_change_of_roles_revokes_only_the_tokens_of_the_dropped_ones() -> None:
    kept, dropped = (token_row(WEB, kind, kind, kind) for kind in ("agent", "gateway"))
    ledger = TokenLedger(Membership.of(WITH_NEW_ROLES, kept, dropped))
    assert [row.subject for row in listing.token_revocations(ledger, WITH_NEW_ROLES, WEB)] == [
        dropped.id
    ]


@pytest.mark.parametrize(("here", "is_admitted"), [("dc3", True), ("shop", False), ("dc2", True)])
def test_a_branch_readmits_only_its_own_servers(here: str, is_admitted: bool) -> None:
    server = machine("s3")
    known = record(Roles().with_branch("dc3").with_branch("shop"), server)
    with nullcontext() if is_admitted else pytest.raises(DomainError, match="only its own servers"):
        readmission.check_readmission(known, replace(POLICY, datacenter=here), server)


@pytest.mark.parametrize(
    ("state", "is_signed"),
    [(AgentCaState(RETIRING, (NEW,)), True), (AgentCaState(STABLE, (OLD,)), False), (None, False)],
)
async def test_a_server_is_readmitted_only_under_a_root_of_the_record(
    state: AgentCaState | None, is_signed: bool
) -> None:
    leader = await leader_with(RETIRING, SERVER)
    await leader.put_record(AGENT_CA, state)
    response = await readmission.readmit(
        leader, signed_request(OLD, replace(NAME, is_server=True)), CALL
    )
    assert bool(response.certificate) == is_signed


async def readmission_client(dial: Any = None) -> readmission.ReadmissionClient:
    tls = Mock(certificate_pem=signed_request(OLD).certificate, key_pem=KEY)
    return readmission.ReadmissionClient(
        await leader_in(STABLE, SERVER), tls, Mock(dial=dial), AsyncMock()
    )


@pytest.mark.parametrize(
    ("error", "reason"), [(DomainError("no route"), "no route"), (TimeoutError(), "timeout")]
)
async def test_a_failed_readmission_is_logged_with_its_reason(
    error: Exception, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    client = await readmission_client(AsyncMock(side_effect=error))
    await client.request(Mock(datacenter="dc2"))
    assert f"dc2 does not readmit this server: {reason}" in caplog.text


async def test_a_response_without_enrolments_vouches_for_no_machine() -> None:
    with pytest.raises(DomainError, match="does not know the enrolment of dc1/web"):
        await (await readmission_client()).apply("dc2", Readmission(certificate="chain"))


@pytest.mark.parametrize(("signer", "is_taken"), [(OLD, True), (STRANGER, False)])
async def test_a_readmitted_server_takes_only_the_certificate_of_a_known_signer(
    signer: Signer, is_taken: bool
) -> None:
    response = Readmission(None, signed_request(signer).certificate, {SERVER.id: SERVER.enrolled_s})
    with nullcontext() if is_taken else pytest.raises(CertificateError, match="unknown signer"):
        await (await readmission_client()).apply("dc2", response)


def test_the_revocation_of_a_server_ends_only_the_signers_of_its_datacenter() -> None:
    server = machine("s3")
    rows = listing.revocations_of(record(server), server, 1, "stolen")
    assert [row.subject for row in rows if row.kind is Revoked.SIGNER] == [SECONDARY_SIGNER.key_id]
