"""Long commands are encoded and compared in steps, and mean the same as if that were done at once."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest
from busiest_turn import Lines
from endpoint_support import ServerInMemory, filled
from federation_support import gateway_node, state

from proconsul.domain import catalog as c
from proconsul.domain import txn
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.base import encode
from proconsul.domain.federation import FederationStateRequest
from proconsul.federation.anti_entropy import are_same
from proconsul.federation.locator import ADDRESSES_MAX, GatewayLocator
from proconsul.federation.replication import diff
from proconsul.rpc.table import Call
from proconsul.server.kv import txn as transactions
from proconsul.util.steps import Steps

GATEWAYS = [gateway_node(("10.0.0.1", port), node=f"g{port}") for port in range(1, 1001)]


def test_a_federation_state_of_many_gateways_is_encoded_over_many_turns() -> None:
    server = ServerInMemory()
    request = FederationStateRequest(op="upsert", state=state("dc2", *GATEWAYS))

    async def main() -> int:
        handler = server.table["FederationState.Apply"].handler
        task, iterations = asyncio.ensure_future(handler(request, Call(AllowAll(), None))), 0
        while not task.done():
            iterations += 1
            await asyncio.sleep(0)
        return iterations

    assert asyncio.run(main()) > 20
    assert server.store.federation.all().value[0].mesh_gateways == GATEWAYS


def test_many_gateways_are_compared_in_short_steps() -> None:
    ours, theirs = state("dc2", *GATEWAYS, primary_index=1), state("dc2", *GATEWAYS)
    assert Lines().busiest_step(diff([ours], [theirs], 0)) < 200
    assert Lines().busiest_step(are_same(GATEWAYS, GATEWAYS[::-1])) < 4000


def test_the_locator_reads_many_gateways_in_steps_and_keeps_only_so_many() -> None:
    locator = GatewayLocator("dc2", "dc1", random.Random(1))
    assert len(list(locator.update([state("dc1", *GATEWAYS)]))) >= len(GATEWAYS)
    assert len(locator.known("dc1")) == ADDRESSES_MAX


@pytest.mark.parametrize("token", ["", "not UTF-8: \udcff"])
def test_the_services_of_a_transaction_are_encoded_one_by_one(
    token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    encoded: list[type] = []

    def noting(value: Any) -> bytes:
        encoded.append(type(value))
        return encode(value)

    def noting_in_steps(value: Any) -> Steps[bytes]:
        yield
        return noting(value)

    monkeypatch.setattr(transactions, "encode", noting)
    monkeypatch.setattr(transactions, "encode_joined", noting_in_steps)
    server, names = filled(), ("a", "b")
    ops = [
        txn.TxnOp(service=txn.TxnServiceOp("set", "other", c.NodeService(service=name)))
        for name in names
    ]
    assert not server.call("Txn.Apply", txn.TxnRequest(ops=ops, token=token)).errors
    assert encoded == [txn.TxnOp, txn.TxnOp, txn.TxnRequest]
    assert all(server.store.catalog.instance("other", name) for name in names)
