"""Every gossip message has a cost class, and packets and streams enforce it."""

import pytest

from proconsul.util.errors import WireError
from proconsul.wire.memberlist import COSTS, MessageCost, MessageKind
from proconsul.wire.memberlist_packet import make_compound, unwrap_packet
from proconsul.wire.memberlist_stream import StreamReader
from proconsul.wire.msgpack import pack


def test_only_wrappers_have_no_cost_class() -> None:
    assert set(MessageKind) - set(COSTS) == {
        MessageKind.COMPOUND,
        MessageKind.COMPRESS,
        MessageKind.ENCRYPT,
        MessageKind.HAS_CRC,
    }


@pytest.mark.parametrize(
    "kind", [kind for kind, cost in COSTS.items() if cost is MessageCost.POINT]
)
def test_a_message_about_one_member_has_4_kib_at_most(kind: int) -> None:
    largest = bytes((kind,)) + bytes(4096)
    assert unwrap_packet(largest) == [(kind, bytes(4096))]
    with pytest.raises(WireError, match="too large"):
        unwrap_packet(make_compound([largest + b"x"]))
    with pytest.raises(WireError, match="too large"):
        StreamReader().feed(largest + b"x")


def test_a_large_message_for_serf_is_refused_by_its_header() -> None:
    with pytest.raises(WireError, match="too large"):
        StreamReader().feed(b"\x08" + pack({"UserMsgLen": 65 << 10}))
