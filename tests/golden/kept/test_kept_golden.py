"""A log and two snapshots of Consul 1.16.4: with a peering and an API gateway, and after the peering's end.

tests/current/test_current_kept_state.py records them.
"""

import lzma
from pathlib import Path

import pytest

from proconsul.compat.releases import CONSUL_1_8, CONSUL_1_9, CONSUL_1_16, Release
from proconsul.domain.base import encode
from proconsul.domain.catalog.types import (
    DeregisterRequest,
    HealthCheck,
    NodeService,
    RegisterRequest,
)
from proconsul.domain.kv.txn import TxnCheckOp, TxnOp, TxnRequest
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.resolve import resolve
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.state.errors import FsmError, StateError
from proconsul.state.fsm import Fsm
from proconsul.state.portability import unshareable, without_effect
from proconsul.state.restore import split_records
from proconsul.util.errors import WireError
from proconsul.util.steps import run_to_completion
from proconsul.wire.msgpack import pack, unpack_large
from proconsul.wire.raft import decode_entry
from tests.interop.replica_support import differences
from tests.support.kept_records import assert_same_records, replayed
from tests.support.protobuf_wire import field

LOG, STATES = unpack_large(
    lzma.decompress(Path(__file__).with_name("history.msgpack.xz").read_bytes())
)
PEERED = 0
ENDED = 1


def restored(stage: int) -> Fsm:
    fsm = Fsm()
    fsm.restore([STATES[stage][1]])
    return fsm


def test_the_log_has_the_later_types() -> None:
    types = {entry.data[0] & 127 for entry in map(decode_entry, LOG) if entry.data}
    assert types >= {31, 35, 36, 38, 39, 40, 41}


@pytest.mark.parametrize("stage", [PEERED, ENDED])
def test_log_and_snapshot_lead_to_the_rows_that_consul_has(stage: int) -> None:
    index, state = STATES[stage]
    assert_same_records(b"".join(restored(stage).snapshot()), state)
    assert_same_records(b"".join(replayed(LOG, index).snapshot()), state)


@pytest.mark.parametrize("stage", [PEERED, ENDED])
def test_imported_catalogs_have_the_indexes_that_consul_has(stage: int) -> None:
    def catalog(state: bytes) -> bytes:
        header, *records = (record for group in split_records([state]) for record in group)
        types = (MessageType.REGISTER, MessageType.INDEX)
        return header + b"".join(record for record in records if record[0] in types)

    index, state = STATES[stage]
    assert b"peer.east:nodes" in state
    for fsm in (restored(stage), replayed(LOG, index)):
        assert not differences(catalog(b"".join(fsm.snapshot())), catalog(state))


def test_imported_rows_are_not_local_even_on_a_node_of_the_same_name() -> None:
    for fsm in (restored(PEERED), replayed(LOG, STATES[PEERED][0])):
        tables = fsm.store.tables
        assert "db" in tables.imported["east"].services["n1"]
        assert (
            set(tables.services["n1"])
            == set(tables.checks["n1"])
            == {"web", "web-sidecar-proxy", "gateway"}
        )
        assert "db" not in tables.connect_names


def test_everything_in_the_recorded_state_has_its_effect() -> None:
    assert dict(run_to_completion(without_effect(restored(PEERED).store.tables))) == {}


def test_a_quorum_is_shared_only_if_the_state_allows_it() -> None:
    def obstacle(fsm: Fsm, release: Release = CONSUL_1_16) -> str:
        return str(run_to_completion(unshareable(fsm.store.tables, release)) or "")

    assert obstacle(restored(PEERED)) == ""
    for release in (CONSUL_1_8, CONSUL_1_9):
        assert obstacle(restored(PEERED), release) == "the peering east"
    fsm = restored(ENDED)
    deletion = pack("exported-services") + pack({"Op": "delete", "Entry": {"Name": "default"}})
    fsm.apply(1000, bytes([MessageType.CONFIG_ENTRY]) + pack(deletion))
    assert obstacle(fsm, CONSUL_1_16) == ""
    assert obstacle(fsm, CONSUL_1_9) == "the config entry api-gateway/edge"
    assert obstacle(fsm, CONSUL_1_8) == "the config entry api-gateway/edge"


def test_the_peering_of_consul_can_be_used() -> None:
    for store in (restored(PEERED).store, replayed(LOG, STATES[PEERED][0]).store):
        (peering,) = store.peerings.all().value
        assert store.peerings.secrets(peering.id).stream
        assert run_to_completion(store.exports.to_peer("east", "dc1")).value.names == ["web"]
        assert [row.peer_name for row in store.exports.bundles_for("web", "dc1").value] == ["east"]


def test_agents_still_get_their_envoy_extensions() -> None:
    response = resolve(ServiceConfigRequest(name="api"), restored(PEERED).store.config_entries.find)
    assert b"builtin/ext-authz" in encode(response)


@pytest.mark.parametrize(
    ("type_", "command"),
    [
        (MessageType.REGISTER, RegisterRequest(node="n1", peer_name="east")),
        (MessageType.REGISTER, RegisterRequest(node="n1", service=NodeService(peer_name="east"))),
        (MessageType.DEREGISTER, DeregisterRequest(node="n1", peer_name="east")),
        (
            MessageType.TXN,
            TxnRequest(ops=[TxnOp(check=TxnCheckOp("set", HealthCheck(peer_name="east")))]),
        ),
    ],
)
def test_only_the_importer_writes_the_catalog_of_a_peer(
    type_: MessageType, command: object
) -> None:
    with pytest.raises(WireError, match="only the peer changes its rows"):
        check_command(type_, encode(command))


def test_a_resource_survives_until_its_current_version_is_deleted() -> None:
    identity = field(
        1, field(1, "uid") + field(2, "a") + field(3, field(1, "demo") + field(3, "Artist"))
    )
    fsm = Fsm()
    fsm.apply(7, b"\x2a" + field(1, 1) + field(2, field(1, identity)))
    fsm.restore(list(fsm.snapshot()))
    stale, current = (
        b"\x2a" + field(1, 2) + field(3, identity + field(2, version)) for version in "67"
    )
    assert isinstance(fsm.apply(8, stale), StateError)
    assert run_to_completion(without_effect(fsm.store.tables))[0].entries == ["demo.Artist/a"]
    fsm.apply(9, current)
    assert not fsm.store.tables.kept


def test_the_types_of_enterprise_are_refused_by_name() -> None:
    with pytest.raises(FsmError, match="Consul Enterprise"):
        Fsm().restore([STATES[ENDED][1] + b"\x40\x80"])
    with pytest.raises(FsmError, match="Consul Enterprise"):
        Fsm().apply(1, b"\x40\x80")
