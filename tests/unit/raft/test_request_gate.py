"""Raft gets a request only if this server has proved its past, and the sender is of its lineage."""

from contextlib import nullcontext
from itertools import product
from unittest.mock import Mock

import pytest

from proconsul.domain.operator.lineage import Lineage
from proconsul.raft import gate
from proconsul.raft.identity import WrongServerError
from proconsul.wire.raft import TimeoutNowRequest

OURS = Lineage("ours").successor("h", 7, 1000)
TAGS = {
    OURS.to_tag(): True,
    b"": True,  # Consul sends none
    Lineage("ours").to_tag(): False,
    Lineage("theirs").successor("h", 7, 1000).to_tag(): False,
}


async def test_only_an_open_gate_admits_a_request_and_only_from_its_lineage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gate, "HOLD_S", 0.001)
    requests = gate.RequestGate()
    for is_open, (tag, is_ours) in product((False, True), TAGS.items()):
        requests.change(OURS, is_open=is_open)
        assert requests.passes(tag) == (is_open and is_ours)
        with nullcontext() if is_open and is_ours else pytest.raises(WrongServerError):
            await requests.admit(Mock(TimeoutNowRequest), tag)
