"""Which datacenter may report which promotions and removals."""

from copy import replace

import pytest

from proconsul.domain.federation.membership import (
    Membership,
)
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.federation.primary.authority import authorized_roles
from proconsul.server.replication.fingerprint import Fingerprint
from tests.support.trust_values import (
    POLICY,
    PROMOTED,
    READMITTED,
    REMOVED,
    UNMANAGED,
    record,
)

OURS = Fingerprint("ours")
FROM_DC9 = Roles().promoted(Promotion(epoch=1, primary="dc3", previous="dc9"))
DEPOSING_DC1 = replace(FROM_DC9, primaries=("dc1", "dc3", "dc9"))

REPORTS = {
    "a promotion": (Roles(), "dc3", RolesResponse("dc3", PROMOTED), PROMOTED),
    "its own removal": (Roles(), "dc3", RolesResponse("dc1", REMOVED), REMOVED),
    "its own readmission": (Roles(), "dc3", RolesResponse("dc1", READMITTED), Roles()),
    "another's readmission": (Roles(), "dc4", RolesResponse("dc1", READMITTED), READMITTED),
    "a removed sender": (REMOVED, "dc3", RolesResponse("dc1", READMITTED), None),
    "an earlier incarnation": (READMITTED, "dc3", RolesResponse("dc3", PROMOTED), None),
    "another federation": (Roles(), "dc3", RolesResponse("dc3", FROM_DC9, "theirs"), None),
    "a common former primary": (PROMOTED, "dc4", RolesResponse("dc3", Roles()), Roles()),
    "edited files": (Roles(), "dc3", RolesResponse("dc3", FROM_DC9, "ours"), DEPOSING_DC1),
    "an overridden promotion": (Roles(), "dc3", RolesResponse("dc1", FROM_DC9), FROM_DC9),
    "a known promotion": (FROM_DC9, "dc3", RolesResponse("dc3", FROM_DC9), FROM_DC9),
    "our own datacenter": (Roles(), "dc2", RolesResponse("dc3", FROM_DC9), FROM_DC9),
}


@pytest.mark.parametrize("case", REPORTS)
def test_only_members_of_our_federation_change_the_roles(case: str) -> None:
    known, sender, theirs, expected = REPORTS[case]
    assert authorized_roles(record(known), POLICY, sender, theirs, fingerprint=OURS) == expected


@pytest.mark.parametrize(
    ("known", "policy", "expected"),
    [
        (Membership(), POLICY, Roles()),
        (Membership(), UNMANAGED, Roles()),
        (record(), replace(POLICY, primary_datacenter="dc3"), READMITTED),
    ],
)
def test_a_datacenter_readmits_itself_only_as_the_primary(
    known: Membership, policy: TrustPolicy, expected: Roles
) -> None:
    theirs = RolesResponse(policy.primary_datacenter, READMITTED)
    assert authorized_roles(known, policy, "dc3", theirs, fingerprint=OURS) == expected
