"""Values for the rules of trust: dc1 is the primary, dc2 decides, and dc3 is another secondary."""

from copy import replace
from typing import Any

from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.pki.agent_ca import create_root
from proconsul.pki.certificates import utc

POLICY = TrustPolicy(
    datacenter="dc2", primary_datacenter="dc1", domain="consul", has_managed_ca=True
)
UNMANAGED = replace(POLICY, has_managed_ca=False)
NOW_NS = 1_800_000_000 * 10**9
PRIMARY_SIGNER = create_root(1, utc(NOW_NS))
SECONDARY_SIGNER = replace(create_root(1, utc(NOW_NS)), root=PRIMARY_SIGNER.root)
UNKNOWN_SIGNER = replace(create_root(1, utc(NOW_NS)), root=PRIMARY_SIGNER.root)
TRUST = Trust().with_root("dc1", PRIMARY_SIGNER).with_signers(SECONDARY_SIGNER.public("dc3"))
REMOVED = Roles(removals={"dc3": 1})
READMITTED = Roles(removals={"dc3": 2})
PROMOTED = Roles().promoted(Promotion(epoch=1, primary="dc3", previous="dc1"))


def machine(
    node: str, datacenter: str = "dc3", role: str = "server", **fields: Any
) -> ListedMachine:
    """Returns an unsigned machine, whose key and enrolment are named after it."""
    return replace(ListedMachine(datacenter, node, f"key-{node}", f"id-{node}", (role,)), **fields)


def revocation(listed: ListedMachine) -> Revocation:
    return Revocation(Revoked.MACHINE, listed.enrolment_id)


def record(*rows: Row) -> Membership:
    """Returns a record with `TRUST`, in which only listed keys count."""
    return Membership.of(TRUST, UNLISTED_KEYS, *rows)
