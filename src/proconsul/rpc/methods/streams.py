"""Operations that are admitted like RPCs, but have no endpoint. They are not in `METHODS`."""

from proconsul.rpc.table import Empty, Method, Owner, write

STREAM = Method("Stream.Open", Empty, Empty)
"""A connection for a snapshot or for gRPC."""
SNAPSHOT_RESTORE = write(
    "Snapshot.Restore", Empty, Empty, owner=Owner.DATACENTER, refills_state=True
)
PEERING_SECRET = write("PeerStream.Secret", Empty, Empty, owner=Owner.DATACENTER)
"""A peer exchanges its token for a secret, or uses that for the first time."""
SHARED_WRITE = write("Shared.Write", Empty, Empty, owner=Owner.PRIMARY)
"""Any change of the data that the primary owns, also by a leader routine."""
