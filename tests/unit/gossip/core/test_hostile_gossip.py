"""The most expensive messages that a gossip peer can send, and what they may cost."""

import random
from typing import Any

import pytest

from proconsul.gossip.core.memberlist import (
    CloseStream,
    Keyring,
    MemberlistConfig,
    SendPacket,
    WriteStream,
)
from proconsul.gossip.core.memberlist.machine import PINGS_PER_PACKET_MAX
from proconsul.gossip.core.memberlist.streams import ACCEPTED_MAX
from proconsul.gossip.core.memberlist.timers import TIMERS_PER_STEP, TimerHeap
from proconsul.gossip.core.serf import MemberStatus, QueryEvent, Serf, SerfConfig, UserEvent
from proconsul.gossip.core.serf.delegate import SerfDelegate
from proconsul.gossip.core.serf.lamport import RING_BYTES_MAX, RecentRing
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps, run_to_completion
from proconsul.wire import memberlist as ml
from proconsul.wire import serf as wire
from proconsul.wire.memberlist_packet import make_compound, unwrap_packet
from proconsul.wire.memberlist_stream import PushPull, StreamReader, encode_push_pull, wrap_stream
from proconsul.wire.msgpack import pack
from proconsul.wire.serf_state import decode_state, encode_state

SOURCE = ("10.0.0.7", 8301)
VERSIONS = b"\1\5\2\2\5\4"
PING = b"\x00\x80"


def started(**settings: Any) -> Serf:
    memberlist = MemberlistConfig(name="me", advertise=("10.0.0.1", 8301))
    tags = {"id": "b54fe110-7af5-cafc-d1fb-afc8ba432b1c"}
    serf = Serf(
        SerfConfig(node_name="me", memberlist=memberlist, tags=tags, **settings), random.Random(1)
    )
    serf.start(100.0)
    serf.take_outputs()
    return serf


def outputs_after(serf: Serf, message: bytes, kind: type) -> list[Any]:
    """Returns the outputs of one kind that a datagram causes."""
    serf.handle_packet(message, SOURCE, 100.0)
    return [output for output in serf.take_outputs() if isinstance(output, kind)]


def alive(name: str, host: int = 9, incarnation: int = 1) -> bytes:
    address = (0x0A010000 + host).to_bytes(4, "big")
    return ml.encode_alive(ml.Alive(incarnation, name, address, 8301, b"", VERSIONS))


def tell(serf: Serf, *messages: bytes) -> None:
    for message in messages:
        outputs_after(serf, message, object)


def event(ltime: int, payload: bytes) -> bytes:
    return b"\x08" + wire.encode_user_event(wire.UserEventMessage(ltime, "e", payload))


def query(*expressions: str, relay_factor: int = 0) -> bytes:
    filters = tuple(wire.encode_filter(wire.TagFilter("id", text)) for text in expressions)
    message = wire.Query(5, 5, SOURCE, "x", filters, wire.FLAG_ACK, relay_factor, 10**9, "q", b"")
    return b"\x08" + wire.encode_query(message)


def count(steps: Steps[Any]) -> int:
    return sum(1 for _ in steps)


def test_a_datagram_has_as_many_messages_as_one_compound() -> None:
    assert len(unwrap_packet(make_compound([PING] * 255))) == 255
    with pytest.raises(WireError, match="more than 255 messages"):
        unwrap_packet(make_compound([make_compound([PING] * 128)] * 2))
    with pytest.raises(WireError, match="nests too deeply"):
        unwrap_packet(make_compound([make_compound([])] * 255))


def test_only_a_few_pings_of_one_datagram_are_answered() -> None:
    assert (
        len(outputs_after(started(), make_compound([PING] * 255), SendPacket))
        == PINGS_PER_PACKET_MAX
    )


def test_other_messages_behind_too_many_pings_are_handled() -> None:
    serf = started()
    tell(serf, make_compound([*[PING] * 10, alive("late")]))
    assert len(serf.roster) == 2


def test_each_message_of_a_datagram_is_a_step() -> None:
    serf = started()
    packet = make_compound([alive(f"n{number}") for number in range(50)])
    assert [len(serf.roster) for _ in serf.packet_steps(packet, SOURCE, 100.0)] == [*range(1, 51)]


def test_the_name_at_an_address_follows_its_node() -> None:
    serf = started()
    name_at = serf.memberlist._membership.name_at
    tell(serf, alive("x", 1))
    assert name_at(("10.1.0.1", 8301)) == "x"
    tell(serf, ml.encode_dead(ml.Dead(1, "x", "x")), alive("x", 2, incarnation=2))
    assert (name_at(("10.1.0.1", 8301)), name_at(("10.1.0.2", 8301))) == ("", "x")
    tell(serf, ml.encode_dead(ml.Dead(2, "x", "x")))
    serf.memberlist._membership.next_probe(1000.0)
    assert name_at(("10.1.0.2", 8301)) == ""


def test_the_filters_of_a_query_share_one_limit() -> None:
    assert outputs_after(started(), query(*["^[0-9a-f-]+$"] * 10), QueryEvent)
    assert outputs_after(started(), query("(.?){10}$"), QueryEvent)
    assert not outputs_after(started(), query(*["(.?){10}$"] * 64), QueryEvent)


def test_a_response_is_relayed_through_five_members_at_most() -> None:
    serf = started()
    tell(serf, *(alive(f"n{number}", number) for number in range(100)))
    assert len(outputs_after(serf, query(relay_factor=100), SendPacket)) == 1 + 5


def test_a_state_of_unknown_keys_is_decoded_in_steps() -> None:
    keys = b"\x02\xdf" + (100_000).to_bytes(4, "big") + b"\0\0" * 100_000
    assert count(decode_state(keys)) >= 100
    one_value = b"\x02\x81\xa1x\xdd" + (2 << 20).to_bytes(4, "big") + b"\xc0" * (2 << 20)
    assert count(decode_state(one_value)) >= 30


def test_a_key_in_a_state_cannot_be_a_list() -> None:
    with pytest.raises(WireError, match="malformed"):
        run_to_completion(decode_state(b"\x02\x81" + pack([[[]] * 1000] * 100) + b"\0"))


def test_all_events_that_we_remember_for_one_time_can_be_read_again() -> None:
    state = wire.SerfPushPull(1, {}, [], 1, [wire.RecentEvents(1, (("e", b"x" * 500),) * 1024)], 1)
    assert run_to_completion(decode_state(encode_state(state))) == state


def test_the_highest_status_time_does_not_break_later_exchanges() -> None:
    serf = started()
    tell(serf, alive("x"), ml.encode_dead(ml.Dead(1, "x", "y")))
    delegate = SerfDelegate(serf.node)
    state = wire.SerfPushPull(1, {"x": 2**64 - 1}, ["x"], 1, [], 1)
    run_to_completion(delegate.merge_remote_state(encode_state(state), False))
    assert run_to_completion(decode_state(delegate.local_state(False))).left_members == []


def leave(ltime: int, name: str, *, prune: bool = False) -> bytes:
    return b"\x08" + wire.encode_leave(wire.Leave(ltime, name, prune))


def test_many_forged_leaves_queue_one_refutation() -> None:
    serf = started()
    tell(serf, *(leave(10 * number, "me") for number in range(1, 100)))
    assert len(serf.node.intent_broadcasts) == 1


@pytest.mark.parametrize("ltime", [2**63 - 1, 2**63 + 5])
def test_a_leave_that_nobody_could_refute_is_ignored(ltime: int) -> None:
    serf = started()
    tell(serf, alive("x"), leave(ltime, "x"))
    assert {member.status for member in serf.node.roster.members()} == {MemberStatus.ALIVE}


def test_own_events_are_delivered_after_the_highest_time_was_forged() -> None:
    serf = started()
    tell(serf, event(2**63 - 1, b""))
    for _ in range(2000):
        serf.user_event("e", b"", 100.0)
    assert sum(isinstance(output, UserEvent) for output in serf.take_outputs()) == 2000


def test_the_snapshot_keeps_neither_huge_names_nor_pruned_members() -> None:
    serf = started(snapshot=True)
    tell(serf, alive("x" * 129, 1), alive("pruned", 2))
    assert set(serf.node.snapshot.alive) == {"me", "pruned"}
    tell(serf, leave(5, "pruned", prune=True))
    serf.node.roster.handle_prunes(1000.0)
    assert set(serf.node.snapshot.alive) == {"me"}


def test_a_host_with_all_streams_loses_its_oldest_to_another_host() -> None:
    serf = started()
    for number in range(ACCEPTED_MAX + 1):
        serf.stream_accepted(2 * number + 1, SOURCE, 100.0)
    serf.stream_accepted(9999, ("10.0.0.8", 1), 100.0)
    closed = [output.sid for output in serf.take_outputs() if isinstance(output, CloseStream)]
    assert closed == [2 * ACCEPTED_MAX + 1, 1]


def test_the_length_of_a_name_is_counted_in_bytes() -> None:
    serf = started()
    tell(serf, alive("ä" * 512, 1), alive("ä" * 513, 2))
    assert sorted(len(member.name) for member in serf.node.roster.members()) == [2, 512]


def test_timers_that_are_due_together_run_a_few_at_a_time() -> None:
    timers = TimerHeap()
    ran: list[float] = []
    for _ in range(TIMERS_PER_STEP + 1):
        timers.add(1.0, ran.append)
    timers.run(2.0)
    assert (len(ran), timers.next_at()) == (TIMERS_PER_STEP, 1.0)


def test_cancelled_timers_do_not_pile_up() -> None:
    timers = TimerHeap()
    ran: list[float] = []
    timers.add(1.0, ran.append)
    for _ in range(100_000):
        timers.add(2.0, ran.append).cancel()
    assert len(timers) < 2000
    timers.run(3.0)
    assert ran == [3.0]


def test_own_events_and_queries_never_make_a_queue_longer_than_its_limit() -> None:
    serf = started(queue_depth_min=10)
    for _ in range(30):
        serf.user_event("e", b"", 100.0)
        serf.query("q", b"", 100.0)
    assert len(serf.node.event_broadcasts) == len(serf.node.query_broadcasts) == 10


def test_events_beyond_the_limit_of_serf_or_of_its_clock_are_ignored() -> None:
    serf = started()
    assert outputs_after(serf, event(1, bytes(9000)), UserEvent)
    assert not outputs_after(serf, event(2, bytes(9300)), UserEvent)
    assert not outputs_after(serf, event(2**63 + 5, b""), UserEvent)


def test_a_message_that_fits_no_packet_is_not_queued() -> None:
    serf = started()
    tell(serf, event(1, bytes(2000)), event(2, bytes(500)))
    assert len(serf.node.event_broadcasts) == 1


def test_received_messages_never_make_a_queue_longer_than_its_limit() -> None:
    serf = started(queue_depth_min=10)
    tell(serf, *(event(ltime, b"") for ltime in range(1, 50)))
    assert len(serf.node.event_broadcasts) == 10


def test_dropped_broadcasts_are_reported_in_one_line(caplog: pytest.LogCaptureFixture) -> None:
    serf = started(queue_depth_min=10)
    tell(serf, *(event(ltime, b"") for ltime in range(1, 50)))
    serf.handle_timer(200.0)
    serf.handle_timer(300.0)
    reports = [line for line in caplog.messages if "broadcast queue" in line]
    assert reports == ["dropped 39 messages, because a broadcast queue was full"]


def test_a_full_ring_forgets_its_oldest_times_and_delivers_nothing_twice() -> None:
    ring = RecentRing[int](512)
    assert all(ring.add(ltime, 0, ltime + 1, RING_BYTES_MAX // 10) for ltime in range(100))
    assert [ltime for ltime, _ in ring.entries()] == list(range(91, 100))
    assert not any(ring.add(ltime, 0, 100) for ltime in range(100))


def test_the_oldest_members_that_are_gone_are_forgotten_beyond_a_limit() -> None:
    serf = started(gone_max=2)
    for name in "abc":
        tell(serf, alive(name))
        if name == "b":
            tell(serf, b"\x08" + wire.encode_leave(wire.Leave(5, name)))
        tell(serf, ml.encode_dead(ml.Dead(1, name, "y")))
    assert [member.name for member in serf.roster.members()] == ["me", "a", "c"]
    tell(serf, alive("d"), ml.encode_dead(ml.Dead(1, "d", "y")))
    assert [member.name for member in serf.roster.members()] == ["me", "c", "d"]


def test_a_large_table_is_encoded_in_steps_for_one_peer_after_the_other() -> None:
    serf = started()
    tell(serf, *(alive(f"n{number}", number) for number in range(1000)))
    for sid in (1, 3):
        serf.stream_accepted(sid, SOURCE, 100.0)
        serf.stream_data(sid, encode_push_pull(False, [], b""), 100.0)
    written: dict[int, WriteStream] = {}
    for step in range(100):
        written.update((step, o) for o in serf.take_outputs() if isinstance(o, WriteStream))
        serf.handle_timer(serf.get_timer() or 0.0)
    first, second = written
    assert first >= 10
    assert second >= first + 10
    _, table = read(StreamReader(), written[first].data)
    assert len(table.rows) == 1001


def read(reader: StreamReader, data: bytes) -> tuple[int, PushPull]:
    """Returns the number of steps, and the message."""
    steps = 1
    message = reader.feed(data)
    while message is None:
        assert reader.busy
        steps = steps + 1
        message = reader.work()
    assert isinstance(message, PushPull)
    return steps, message


@pytest.mark.parametrize("version", [0, 1])
def test_a_large_stream_is_decrypted_with_one_key_in_each_step(version: int) -> None:
    old = b"o" * 16
    new = b"n" * 32
    state = random.Random(1).randbytes(2 << 20)
    message = encode_push_pull(False, [], state)
    data = wrap_stream(
        message, compress=False, keyring=Keyring(new), encryption_version=version, nonce=bytes(12)
    )
    at_first, found = read(StreamReader(Keyring(new)), data)
    assert found.user_state == state
    assert read(StreamReader(Keyring(old, (new,))), data)[0] >= at_first + 1
    with pytest.raises(WireError, match="No installed keys"):
        read(StreamReader(Keyring(new)), data[:-100] + bytes(1) + data[-99:])


@pytest.mark.parametrize("compress", [False, True])
def test_a_stream_is_read_in_steps_whatever_its_rows_contain(compress: bool) -> None:
    row = pack({"Name": "a", "Addr": bytes(4), "Unknown": [[None] * 64] * 16})
    message = b"\x06" + pack({"Nodes": 500}) + row * 500
    assert read(StreamReader(), wrap_stream(message, compress=compress))[0] >= 8
