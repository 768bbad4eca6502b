"""A restore rewinds neither the secrets of a peering nor its deletion."""

import io
from copy import replace
from typing import Any
from uuid import uuid4

import pytest

from proconsul.domain.base import raw_time
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.ca.types import CA_SET_CONFIG, CAConfiguration, CARequest
from proconsul.domain.peering import types as p
from proconsul.peering.restore import peering_amendment
from proconsul.state.amendment import amend
from proconsul.state.errors import StateError
from proconsul.state.fsm import Fsm

SHOP = p.Peering(str(uuid4()), "shop")


class Cluster:
    """An acceptor, which has generated a token for `shop`."""

    def __init__(self, cluster_id: str = "ours") -> None:
        self.fsm = Fsm()
        self.index = 0
        self.token = str(uuid4())
        config = CAConfiguration(cluster_id=cluster_id, provider="consul")
        self.apply(MessageType.CONNECT_CA, CARequest(op=CA_SET_CONFIG, config=config))
        self.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(SHOP))
        self.step(generate=p.Secret(self.token))

    def apply(self, type_: MessageType, request: object) -> None:
        self.index += 1
        result = self.fsm.apply(self.index, encode_command(type_, request))
        if isinstance(result, StateError):
            raise result

    def step(self, **step: Any) -> None:
        self.apply(MessageType.PEERING_SECRETS_WRITE, p.SecretsRequest(SHOP.id, **step))

    def establish(self) -> str:
        secret = str(uuid4())
        self.step(exchange=p.Secret(self.token, secret))
        self.step(promote=p.Secret(secret))
        bundle = p.TrustBundle("shop.consul", "shop", root_pems=[secret])
        self.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle))
        return secret

    def mark_deleted(self) -> None:
        deleting = replace(SHOP, state=p.DELETING, raw_deleted_at=raw_time(1))
        self.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(deleting))

    def delete(self) -> None:
        self.mark_deleted()
        self.apply(MessageType.PEERING_DELETE, p.NameRequest("shop"))

    def snapshot(self) -> bytes:
        return b"".join(self.fsm.snapshot())

    def restore(self, snapshot: bytes) -> None:
        state = io.BytesIO(snapshot)
        amend(state, self.index, *filter(None, [peering_amendment(self.fsm.store, 1)]))
        self.fsm.restore([state.getvalue()])
        self.index += 1

    @property
    def secrets(self) -> p.Secrets:
        return self.fsm.store.peerings.secrets(SHOP.id)


def test_a_used_token_stays_used_and_the_stream_keeps_its_secret() -> None:
    cluster = Cluster()
    snapshot = cluster.snapshot()
    secret = cluster.establish()
    cluster.restore(snapshot)
    assert cluster.secrets == p.Secrets(SHOP.id, None, p.Secret(secret))
    assert [row.root_pems for row in cluster.fsm.store.peerings.bundles().value] == [[secret]]


@pytest.mark.parametrize("end", [Cluster.mark_deleted, Cluster.delete])
def test_a_deleted_peering_stays_deleted_through_repeated_restores(end: Any) -> None:
    cluster = Cluster()
    cluster.establish()
    snapshot = cluster.snapshot()
    end(cluster)
    for _ in range(2):
        cluster.restore(snapshot)
        assert [row.state for row in cluster.fsm.store.peerings.all().value] == [p.DELETING]
        assert cluster.secrets == p.Secrets(SHOP.id)
        assert cluster.fsm.store.peerings.bundles().value == []


def test_a_deletion_outlasts_the_restore_of_a_snapshot_from_before_the_peering() -> None:
    cluster = Cluster()
    before = Fsm()
    config = CAConfiguration(cluster_id="ours", provider="consul")
    before.apply(
        1, encode_command(MessageType.CONNECT_CA, CARequest(op=CA_SET_CONFIG, config=config))
    )
    snapshot = cluster.snapshot()
    cluster.delete()
    cluster.restore(b"".join(before.snapshot()))
    cluster.restore(snapshot)
    assert cluster.secrets == p.Secrets(SHOP.id)


def test_a_snapshot_that_is_newer_than_the_state_keeps_its_peerings() -> None:
    newer = Cluster()
    older = Cluster()
    secret = newer.establish()
    older.restore(newer.snapshot())
    assert older.secrets.stream == p.Secret(secret)


def test_the_snapshot_of_another_cluster_keeps_its_peerings() -> None:
    theirs = Cluster("theirs")
    ours = Cluster()
    ours.delete()
    ours.restore(theirs.snapshot())
    assert ours.secrets.establishment == p.Secret(theirs.token)
