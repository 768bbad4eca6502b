"""The entries that the logs get for a change of the membership record."""

from copy import replace

import pytest

from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_changes import changes
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from tests.support.trust_values import (
    PROMOTED,
    READMITTED,
    REMOVED,
    TRUST,
    UNKNOWN_SIGNER,
    machine,
    record,
    revocation,
)

KNOWN = machine("s3")


@pytest.mark.parametrize(
    ("row", "expected"),
    [
        (machine("new"), ["enrol dc3 new server key-new"]),
        (replace(KNOWN, roles=("client",), enrolled_s=1), ["change-roles dc3 s3 client key-s3"]),
        (revocation(KNOWN), ["revoke-machine dc3 s3 id-s3"]),
        (Grant(KNOWN.enrolment_id, "web", 1), ["grant dc3 s3 web"]),
        (Grant(KNOWN.enrolment_id, "web", 2), ["withdraw dc3 s3 web"]),
        (Datacenter("dc3"), ["join dc3"]),
        (REMOVED, ["remove dc3"]),
        (READMITTED, ["admit dc3"]),
        (Roles().with_branch("dc3"), ["confine dc3"]),
        (PROMOTED, ["promote dc3 1", "former-primary dc1"]),
        (Roles(relaying=Topology(1, ("dc1",), ("dc3",))), ["set-relays dc1", "add-spoke dc3"]),
        (
            Roles().with_reachability("dc3", 1, outbound_only=True, often_offline=True),
            ["add-outbound-only dc3", "add-often-offline dc3"],
        ),
        (Roles().with_branch_name("dc3", "db", granted=True), ["grant dc3 db"]),
        (
            TRUST.with_signers(UNKNOWN_SIGNER.public("dc2")),
            [f"add-signer dc2 {UNKNOWN_SIGNER.key_id[:16]}"],
        ),
        (KNOWN, []),
    ],
)
def test_each_change_has_an_entry(row: Row, expected: list[str]) -> None:
    before = record(KNOWN)
    found = changes(before, before.merged(Membership.of(row)))
    assert [" ".join(change.values()) for change in found] == expected
