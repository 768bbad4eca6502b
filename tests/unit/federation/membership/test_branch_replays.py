"""A branch gains nothing from signed rows that it replays to an outdated server (docs/design/branches.md)."""

from copy import replace
from itertools import permutations

import pytest

from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.federation.branch_rows import endorsed_rows
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Endorsement
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.enrolment.agent_ca.listing import token_revocations
from proconsul.federation.membership.authority import proven_updates
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo
from proconsul.pki.agent_listings import listed_by_branch, sign_listing, verify_signatures
from proconsul.server.membership_record import validation as membership_validation
from tests.support.listed_machines import leader_with
from tests.support.trust_values import (
    NOW_NS,
    POLICY,
    PRIMARY_SIGNER,
    READMITTED,
    SECONDARY_SIGNER,
    TRUST,
    UNKNOWN_SIGNER,
    machine,
    record,
)

MARK = Roles().with_branch("dc3")
BEFORE_BRANCH = replace(record(), trust=Trust().with_root("dc1", PRIMARY_SIGNER))
THIEF = sign_listing(SECONDARY_SIGNER, machine("thief", incarnation=1))


def _endorsement(trust: Trust, roles: Roles) -> Membership:
    rows = endorsed_rows(record(roles)).encode()
    return Membership.of(sign_listing(PRIMARY_SIGNER, Endorsement(trust, rows=rows, version=1)))


def _after(known: Membership, *messages: Membership) -> Membership:
    for message in messages:
        known = known.merged(verify_signatures(known, message, {"dc1"}))
    return known


@pytest.mark.parametrize("mark", [{}, {"branch": True}], ids=["as a full member", "as a branch"])
def test_the_signer_of_a_removed_branch_does_not_count_once_its_name_returns(
    mark: dict[str, bool],
) -> None:
    successor = Membership.of(sign_listing(PRIMARY_SIGNER, machine("new", incarnation=1, **mark)))
    earlier = _endorsement(TRUST, MARK)
    claimed = READMITTED.promoted(Promotion(1, primary="dc3", previous="dc1"))
    hello = Hello("dc3", "thief", RolesResponse("dc3", claimed), (THIEF,), "")
    peer = PeerInfo(("10.0.0.3", 1), key_id=THIEF.key_id)
    for messages in (*permutations((earlier, successor)), [earlier.merged(successor)]):
        known = _after(BEFORE_BRANCH, *messages)
        assert known.roles.incarnation("dc3") == 1
        assert not proven_updates(known, POLICY, peer, hello).roles.history
        assert not listed_by_branch(known, hello.proofs, "dc3").machines


async def test_a_server_that_misses_the_removal_revokes_the_signer_at_the_admission() -> None:
    membership = (await leader_with(TRUST, MARK)).membership
    membership.learn(Membership(READMITTED))
    assert [row.datacenter for row in membership.current.valid_signers()] == ["dc1"]


def test_the_signer_of_its_successor_counts() -> None:
    new = UNKNOWN_SIGNER.public("dc3")
    later = _endorsement(TRUST.with_signers(new), READMITTED.with_branch("dc3"))
    known = _after(record(MARK), later, _endorsement(TRUST, MARK))
    assert [row for row in known.valid_signers() if row.datacenter == "dc3"] == [new]


def test_a_signer_is_not_learned_without_its_mark(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership_validation, "ROLES_BYTES_MAX", 1)
    proved = verify_signatures(BEFORE_BRANCH, _endorsement(TRUST, MARK), {"dc1"})
    valid = membership_validation.well_formed(BEFORE_BRANCH, POLICY, "dc3", proved, now_ns=NOW_NS)
    assert not valid.roles.confined
    assert not valid.trust.signers


def test_a_change_of_roles_under_a_copied_id_revokes_no_token_of_its_owner() -> None:
    victim = machine("s1", "dc1")
    planted = machine("s3", enrolment_id=victim.enrolment_id)
    ledger = TokenLedger(record(MARK, victim, planted, token_row(victim, "replication", "s", "a")))
    assert token_revocations(ledger, victim, replace(victim, roles=("client",)))
    assert not token_revocations(ledger, planted, replace(planted, roles=("client",)))
