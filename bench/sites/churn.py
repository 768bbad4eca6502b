"""The size of the membership record after an autoscaling group has replaced its machines many times."""

import secrets
import time
import uuid
from collections.abc import Iterator

from bench.sites.figure import Figure
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    RETIRED,
    UNLISTED_KEYS,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.pruning import prunable, tombstones_for
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.federation.trust_policy import TrustPolicy

LIVING = 500
ROUNDS = 20
POLICY = TrustPolicy(
    datacenter="dc1", primary_datacenter="dc1", domain="consul", has_managed_ca=True
)


def _enrolments(now_s: int) -> Iterator[Row]:
    """Yields the rows of `LIVING` clients with new names, one invitation, and one service each."""
    invitation = secrets.token_hex(6)
    for _ in range(LIVING):
        machine = ListedMachine(
            datacenter="dc1",
            node=f"web-{secrets.token_hex(4)}",
            key_id=secrets.token_hex(32),
            enrolment_id=str(uuid.uuid4()),
            roles=("client",),
            invitation=invitation,
            enrolled_s=now_s,
            signer=secrets.token_hex(33),
            signature=secrets.token_hex(71),
        )
        yield machine
        yield Grant(machine.enrolment_id, "web", 1)
        for kind in "agent", "dns", "service:web":
            yield token_row(machine, kind, str(uuid.uuid4()), str(uuid.uuid4()))


def _size(record: Membership) -> int:
    return sum(len(key) + len(value) for key, value in record.encode().items())


def measure() -> Iterator[Figure]:
    """Applies the product's rules to the record alone, without servers."""
    now_s = int(time.time())
    record = Membership.of(UNLISTED_KEYS, *_enrolments(now_s))
    living_bytes = _size(record)
    unpruned_bytes = living_bytes
    for _ in range(ROUNDS):
        ends = (
            Revocation(Revoked.MACHINE, row.enrolment_id, now_s, RETIRED)
            for row in record.members()
        )
        change = Membership.of(*ends, *_enrolments(now_s))
        unpruned_bytes += _size(change)
        record = record.merged(change)
        batches = tombstones_for(record, POLICY, prunable(record, POLICY), now_s)
        record = record.merged(Membership.of(*batches))
    gone = LIVING * ROUNDS
    size = _size(record)
    yield Figure(
        f"{gone:,} machines come and go, and {LIVING} live",
        f"{len(record.machines)} are listed in {size / 1e6:.1f} MB ({unpruned_bytes / 1e6:.1f} MB without"
        f" pruning); {(size - living_bytes) / gone:.0f} bytes stay for each retired one",
        "The record follows the living machines",
        len(record.machines) == LIVING,
    )
