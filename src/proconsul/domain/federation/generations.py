"""What the membership record says about the generations of a datacenter's Raft cluster.

The managed CA admits one cluster under each name, so these functions do not compare cluster IDs.

See docs/design/consensus.md.
"""

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Generation
from proconsul.domain.operator.lineage import Lineage


def latest_lineage(record: Membership, datacenter: str) -> Lineage:
    """Returns the lineage that a recovery has to succeed. The rows of former servers count, too."""
    rows = [row for row in record.generations.values() if row.datacenter == datacenter]
    return max(rows, key=lambda row: row.rank).lineage if rows else Lineage()


def attested(record: Membership, datacenter: str) -> list[Generation]:
    """Returns the rows of a datacenter's present servers. A revoked key must not be able to stop them."""
    return [
        row
        for row in record.generations.values()
        if row.datacenter == datacenter
        and (machine := record.machines.get(row.id))
        and machine.is_server
        and record.is_active(machine)
    ]


def superseding(
    record: Membership, datacenter: str, lineage: Lineage, last_term: int
) -> Generation | None:
    """Returns a row that proves a later generation than that of a log which ends in `last_term`."""
    latest = max(attested(record, datacenter), key=lambda row: row.rank, default=None)
    if latest is None or not last_term:
        return None
    if not lineage.history and last_term > latest.lineage.first_term:
        return None  # The server has followed that generation with an older build.
    unnamed = Lineage("", lineage.generation, lineage.history)
    return latest if latest.lineage.supersedes(unnamed) else None
