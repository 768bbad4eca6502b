"""Messages of real Consul 1.8.7 servers decode, and encode to the same bytes."""

import json
from pathlib import Path

import pytest

from proconsul.wire import raft
from proconsul.wire.msgpack import size_of_first, unpack

HERE = Path(__file__).parent
MESSAGES = {
    **json.loads((HERE / "messages.json").read_text()),
    **{
        f"captured {name}": pair
        for name, pair in json.loads((HERE / "exchanges.json").read_text()).items()
    },
}


@pytest.mark.parametrize("name", sorted(MESSAGES))
def test_round_trip(name: str) -> None:
    wire = bytes.fromhex(MESSAGES[name]["request"])
    request = raft.decode_request(wire[0], unpack(wire[1:]))
    assert raft.encode_request(request) == wire

    result = bytes.fromhex(MESSAGES[name]["response"])
    offset = size_of_first(result)
    assert unpack(result[:offset]) == b""
    response = raft.decode_response(request, unpack(result[offset:]))
    assert raft.encode_response(response) == result


def test_configuration_inside_an_entry() -> None:
    wire = bytes.fromhex(MESSAGES["append demotion"]["request"])
    request = raft.decode_request(0, unpack(wire[1:]))
    assert isinstance(request, raft.AppendEntriesRequest)
    assert request.entries is not None
    entry = request.entries[-1]
    configuration = raft.decode_configuration(entry.data)
    assert [s.suffrage for s in configuration.servers] == [0, 0, 1]
    assert raft.encode_configuration(configuration) == entry.data


def test_heartbeat_is_distinguished() -> None:
    def decode(name: str) -> raft.AppendEntriesRequest:
        wire = bytes.fromhex(MESSAGES[name]["request"])
        request = raft.decode_request(0, unpack(wire[1:]))
        assert isinstance(request, raft.AppendEntriesRequest)
        return request

    assert decode("heartbeat").is_heartbeat
    assert not decode("append nothing").is_heartbeat


def test_every_message_was_captured() -> None:
    requests = {bytes.fromhex(pair["request"])[0] for pair in MESSAGES.values()}
    assert requests == set(raft.RpcType)
    entries = [
        entry
        for pair in MESSAGES.values()
        if (wire := bytes.fromhex(pair["request"]))[0] == raft.RpcType.APPEND_ENTRIES
        for entry in raft.decode_request(0, unpack(wire[1:])).entries or ()  # type: ignore[union-attr]
    ]
    deprecated = {raft.LogType.ADD_PEER_DEPRECATED, raft.LogType.REMOVE_PEER_DEPRECATED}
    assert {entry.type for entry in entries} == set(raft.LogType) - deprecated


def test_a_pre_vote_names_its_sender_by_address_and_id() -> None:
    wire = bytes.fromhex(MESSAGES["pre-vote granted"]["request"])
    request = raft.decode_request(wire[0], unpack(wire[1:]))
    assert request == raft.RequestPreVoteRequest(5, b"127.77.0.2:8300", b"node-2", 17, 4)


def test_snapshot_announces_its_configuration() -> None:
    wire = bytes.fromhex(MESSAGES["captured install snapshot"]["request"])
    request = raft.decode_request(wire[0], unpack(wire[1:]))
    assert isinstance(request, raft.InstallSnapshotRequest)
    configuration = raft.decode_configuration(request.configuration)
    assert len(configuration.servers) == 2
    assert raft.encode_configuration(configuration) == request.configuration
    assert raft.decode_peers(request.peers).servers[0].address == configuration.servers[0].address
    assert raft.encode_peers(configuration) == request.peers


def test_a_leader_that_hands_over_lets_its_successor_say_so() -> None:
    wire = bytes.fromhex(MESSAGES["captured vote on transfer granted"]["request"])
    request = raft.decode_request(wire[0], unpack(wire[1:]))
    assert isinstance(request, raft.RequestVoteRequest)
    assert request.leadership_transfer
