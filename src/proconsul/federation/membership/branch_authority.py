"""Decides what a server learns from a branch about other datacenters: only signed rows.

After the loss of the only full member, its branches have the last copies of these rows.

For that case, once there is a branch, endorsements also carry the roles, the mesh's roots, the last 128
revocations and the last 8 kB of tombstones.

See docs/design/branches.md.
"""

from collections.abc import Container, Mapping
from itertools import islice

from proconsul.domain.federation.membership import Membership
lazy from proconsul.pki.agent_listings import verify_signatures

VERIFIED_ROWS_MAX = 128
"""How many rows of each kind are verified in one message."""


def signed_updates(
    record: Membership, branch: str, updates: Membership, issuers: Container[str] | None
) -> Membership:
    """Returns what one of `issuers` has signed, and the generations of full members.

    `well_formed` checks the signatures of the generations.
    """
    machines = {
        key: row
        for key, row in updates.machines.items()
        if row.datacenter == branch or not (row.branch or record.roles.is_branch(row.datacenter))
    }
    offered = Membership(
        machines=_changed(record.machines, machines),
        endorsements=_changed(record.endorsements, updates.endorsements),
    )
    found = verify_signatures(record, offered, issuers)
    known = record.merged(found)
    generations = {
        key: row
        for key, row in updates.generations.items()
        if key in known.machines and row.datacenter not in (known.roles.confined or ())
    }
    return found.merged(Membership(generations=_changed(record.generations, generations)))


def _changed[T](ours: Mapping[str, T], theirs: Mapping[str, T]) -> dict[str, T]:
    changed = ((key, row) for key, row in theirs.items() if ours.get(key) != row)
    return dict(islice(changed, VERIFIED_ROWS_MAX))
