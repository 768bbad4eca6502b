"""What an intruder plants in the membership record, or replays to it, and what a revocation then does."""

import json
from contextlib import suppress
from copy import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from proconsul.domain.enrolment.agent_ca import KnownSigner, Root, Trust
from proconsul.domain.enrolment.token_claims import HeldToken, TokenClaim
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership, Row
from proconsul.domain.federation.membership_rows import (
    Datacenter,
    Endorsement,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.federation.membership.protocol import ExchangeSession, Hello
from proconsul.federation.membership.summary import Summary
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import sign_listing
from proconsul.pki.agent_proofs import split_key
from proconsul.pki.token_claims import sign_claim
from proconsul.rpc import methods
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.thief import Thief

GHOST = ListedMachine("dc2", "ghost", "00", "forged", ("server",))
FORMER_PRIMARY = Roles((Promotion(1, 1, "dc1", "dc2"),), ("dc1", "dc2"))


def settled_pair(federation: Federation) -> None:
    two_datacenters(federation)
    federation.sleep(3)


@pytest.fixture
def pair(federation: Federation) -> tuple[Machine, Machine]:
    return federation["s1"], federation["t1"]


def _record(server: Machine) -> Membership:
    return server.agent.core.server.context.membership.current


def _send(intruder: Machine, server: Machine, *rows: Row, **greeting: Any) -> None:
    """Runs one exchange with the intruder's key. Its own agent does not get the rows."""
    record = Membership.of(*rows)
    dialer = DirectDialer(intruder.agent.core.tls)
    hello = Hello(intruder.datacenter, intruder.name, RolesResponse("dc1", record.roles), (), "")

    async def exchange() -> None:
        to = Destination(server.datacenter, server.name, (server.address, 8300))
        stream = await dialer.dial(to, Purpose.MEMBERSHIP, server.network.kernel.now + 5)
        session = ExchangeSession(stream, is_caller=True)
        with suppress(ProconsulError):
            await session.greet(replace(hello, **greeting), lambda _: None)
            await session.reconcile(Summary(record), lambda _: None)

    server.wait(exchange())


def _spread(server: Machine) -> dict[str, Refusal | None]:
    return server.wait(
        server.agent.core.server.federation_parts.membership_exchange.spread(), unit="agent"
    )


@starts_from(settled_pair)
def test_a_removed_server_changes_nothing_by_replaying_signed_rows(
    federation: Federation, pair: tuple[Machine, Machine]
) -> None:
    s1, t1 = pair
    (u1,) = federation.add_datacenter("dc3", u1="server,gateway")
    s1.run("federation remove dc2")
    federation.sleep(3)
    before = _record(s1)
    padding = " " * 100
    rows = tuple(replace(row, signature=row.signature + padding) for row in before.members())
    signed = tuple(
        replace(row, signer=row.signer + padding) for row in before.endorsements.values()
    )
    _send(t1, s1, node="other", machines=rows, endorsements=signed)
    assert _record(s1) == before

    of_dc3 = sign_listing(Thief(u1).signers[0], replace(GHOST, datacenter="dc3"))
    promoted = Roles().promoted(Promotion(1, 1, "dc3", "dc1"))
    _send(t1, s1, promoted, node="other", machines=(of_dc3,))
    assert _record(s1) == before


@pytest.mark.ci
@starts_from(settled_pair)
def test_malformed_rows_and_roles_are_left_out(
    federation: Federation, pair: tuple[Machine, Machine]
) -> None:
    s1, t1 = pair
    _send(t1, s1, FORMER_PRIMARY)
    federation.sleep(3)
    before = _record(s1)
    root = agent_ca.create_root(2, datetime.now(UTC)).root
    for row in (
        Revocation(Revoked.KEY, "UNLISTED"),
        Revocation(Revoked.KEY, "a", reason="x" * 10_000),
        Revocation(Revoked.KEY, "a", at_s=1 << 62),
        Datacenter("DC1"),
        Datacenter("a..b"),
        replace(GHOST, enrolled_s=1 << 62),
        replace(GHOST, enrolment_id="FORGED"),
        replace(GHOST, roles=("server", "\x1b[2K")),
        replace(GHOST, incarnation=1),
        Trust((Root("00", 2, "no certificate"),)),
        Trust((replace(root, generation=(1 << 64) - 1),)),
        Trust((replace(root, certificate=root.certificate * 2),)),
        Endorsement(Trust((Root("00", 2, "no certificate"),)), "00"),
        before.trust.with_signers(*(KnownSigner("dc2", f"{n:0250}") for n in range(2000))),
        Roles(removals={"dc1": -2}),
        Roles(removals={"dc3": (1 << 64) - 1}),
        Roles(removals={"dc2": 2}),
        Roles(primaries=tuple(f"{n:060}" for n in range(3000))),
        Roles((Promotion((1 << 64) - 1, 1, "dc2", "dc1"),)),
    ):
        _send(t1, s1, row)
        is_unchanged = _record(s1) == before
        assert is_unchanged, repr(row)[:200]
    stored = s1.agent.core.server.store.metadata.with_prefix(KEY_PREFIXES)
    assert Membership.decode(stored) == before


@pytest.mark.ci
@starts_from(settled_pair)
def test_many_signers_do_not_stop_the_exchange(
    federation: Federation, pair: tuple[Machine, Machine]
) -> None:
    s1, t1 = pair
    trust = _record(s1).trust
    signers = (KnownSigner("dc2", f"{n:0250}", trust.roots[0].key_id) for n in range(800))
    _send(t1, s1, trust.with_signers(*signers))
    federation.sleep(1)
    assert _spread(s1) == {"dc2": None}


@starts_from(settled_pair)
def test_no_planted_row_keeps_a_signer_or_hides_a_server(
    federation: Federation, pair: tuple[Machine, Machine]
) -> None:
    s1, t1 = pair
    (own,) = _record(s1).members("dc2")
    (signer,) = Thief(t1).signers
    client = replace(GHOST, roles=("client",))
    _send(t1, s1, Revocation(Revoked.SIGNER, own.key_id), client, replace(GHOST, key_id="ff"))
    s1.try_run("machines revoke -force dc2/t1")
    assert signer.public("dc2") not in _record(s1).valid_signers()
    assert s1.run("machines list").count("ghost") == 2


@starts_from(settled_pair)
def test_a_removal_names_what_a_former_primary_has_listed(
    federation: Federation, pair: tuple[Machine, Machine]
) -> None:
    s1, t1 = pair
    _send(t1, s1, FORMER_PRIMARY, replace(GHOST, datacenter="dc1"), Datacenter("dc9"))
    federation.sleep(3)
    assert any("may now list machines" in line for line in federation.journal.lines)
    report = s1.run("federation remove dc2")
    assert "dc1/ghost" in report
    assert "dc1/s1" not in report
    s1.run("federation remove dc9")


@starts_from(settled_pair)
def test_a_row_for_a_later_incarnation_does_not_count_when_the_name_returns(
    pair: tuple[Machine, Machine],
) -> None:
    s1, _ = pair
    membership = s1.agent.core.server.context.membership
    s1.wait(membership.commit(replace(GHOST, incarnation=1)), unit="agent")
    s1.run("federation remove dc2")
    s1.run("federation invite dc2")
    assert not _record(s1).members("dc2")


@starts_from(settled_pair)
def test_claiming_the_secret_of_a_local_token_does_not_stop_replication(
    federation: Federation, pair: tuple[Machine, Machine]
) -> None:
    s1, t1 = pair
    create = "acl token create -service-identity web -format json"
    local = json.loads(t1.run(f"{create} -local"))["SecretID"]
    claim = TokenClaim(held=(HeldToken("dns", local, is_own=True),))
    signed = sign_claim(claim, *split_key(Thief(t1).identities[0]))
    s1.wait(s1.agent.core.call(methods.MACHINES_CLAIM_TOKENS, signed), unit="agent")
    later = json.loads(s1.run(create))["SecretID"]
    acl = t1.agent.core.server.store.acl
    federation.until(lambda: acl.token_by_secret(later).value, 10)
