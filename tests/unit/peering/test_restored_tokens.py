"""A restore rewinds no secret of a peering, even if the peering's row has not changed since the snapshot."""

from uuid import uuid4

from proconsul.domain.peering import types as p
from tests.unit.peering.test_restored_peerings import Cluster


def test_a_token_that_was_replaced_after_the_snapshot_does_not_return() -> None:
    cluster = Cluster()
    snapshot = cluster.snapshot()
    replacement = p.Secret(str(uuid4()))
    cluster.step(generate=replacement)
    cluster.restore(snapshot)
    assert cluster.secrets.establishment == replacement
