"""Keeps a restore from rewinding peerings, whose other half is in a cluster that is not restored.

An old secret would break a peering, or let in a peer that has been shut out. An old trust bundle or address
could not reach the peer. Imported catalogs are rewound, because the next stream replaces them.

Each peering in the snapshot gets its current row, secrets and trust bundle, or is marked as deleted if it is
gone. A peering that the snapshot lacks is lost. Exports and intentions are rewound.

New servers, and a leader of Consul, restore a peering as it is in the snapshot. An outdated secret then needs
a new token, and a later deletion must be repeated.

See docs/design/peering.md.
"""

from collections.abc import Iterator
from copy import replace
from dataclasses import dataclass
from functools import partial

from proconsul.domain.base import raw_time
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.peering import types as p
from proconsul.state import peerings
from proconsul.state.amendment import Amendment
from proconsul.state.store import Store
from proconsul.state.tables import PEERINGS, TRUST_BUNDLES
from proconsul.state.transaction import Transaction


def peering_amendment(store: Store, now_ns: int) -> Amendment | None:
    """Returns the change to apply to a snapshot before its restore, or None if we never had a peering."""
    t = store.tables
    if PEERINGS not in t.index:
        return None
    rows = {
        row.id: (row, t.peering_secrets.get(row.id), t.trust_bundles.get(key))
        for key, row in t.peerings.items()
    }
    index = t.max_index(PEERINGS, TRUST_BUNDLES)
    return _PresentPeerings(store.connect.trust_domain, index, rows, now_ns).amend


@dataclass(frozen=True, slots=True)
class _PresentPeerings:
    """A copy of the rows before the restore, which a worker thread can use."""

    trust_domain: str
    index: int
    rows: dict[str, tuple[p.Peering, p.Secrets | None, p.TrustBundle | None]]
    """By the peering's ID."""
    now_ns: int

    def amend(self, restored: Store) -> Iterator[bytes]:
        """Copies the current rows into the snapshot, and yields a deletion for each peering that is gone."""
        if restored.connect.trust_domain != self.trust_domain:
            return  # the snapshot is that of another cluster
        # The index is the only trace of a deletion, so it has to outlast each restore.
        restored.write(self.index, lambda tx: tx.raise_to(PEERINGS, tx.index))
        for old in restored.peerings.all().value:
            if old.modify_index > self.index:
                continue  # the snapshot is newer than the present state
            if old.id in self.rows:
                restored.write(self.index, partial(self._keep, old))
            else:
                deleted = replace(old, state=p.DELETING, raw_deleted_at=raw_time(self.now_ns))
                yield encode_command(MessageType.PEERING_WRITE, p.PeeringWriteRequest(deleted))

    def _keep(self, old: p.Peering, tx: Transaction) -> None:
        if old.id in tx.t.peering_secrets:
            tx.remove(tx.t.peering_secrets, old.id)
        for row in self.rows[old.id]:
            if row is not None:
                peerings.insert(tx, row)
