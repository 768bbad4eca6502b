"""The service names for which a branch may get calls and DNS queries that do not name it.

The membership record has these names. The list in `service-failover` would not do: a restore rewinds it, a
service's token can write it, and prepared queries do not read it. A sidecar reaches a branch only through its
own datacenter's gateways, and verifies it only with that branch's root.

See docs/design/branches.md.
"""

from collections.abc import Iterable

from msgspec import Struct

NAMES_BYTES_MAX = 16 << 10
"""The limit for all rows as JSON. It leaves space for promotions and removals, even after a split."""


class BranchName(Struct, frozen=True, order=True, array_like=True):
    """The grant of a name to one incarnation of a branch."""

    datacenter: str
    incarnation: int
    service: str
    changes: int
    """Odd while the name is granted. It only grows, so that no restore undoes a withdrawal."""


def latest_names(rows: Iterable[BranchName]) -> tuple[BranchName, ...]:
    """Returns the last change of each grant, sorted."""
    return tuple(
        {(row.datacenter, row.incarnation, row.service): row for row in sorted(rows)}.values()
    )
