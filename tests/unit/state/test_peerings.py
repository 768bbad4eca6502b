"""The life of a peering in the state. tests/current/test_current_fuzzer.py compares it with Consul's."""

from copy import replace
from typing import Any

import pytest

from proconsul.domain.base import raw_bytes
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType as M
from proconsul.domain.log.messages import encode_command
from proconsul.domain.peering import types as p
from proconsul.domain.peering.protobuf import decode_stored, encode_stored
from proconsul.state.peerings import dump
from proconsul.util.errors import WireError
from proconsul.wire.gotime import encode_time
from proconsul.wire.msgpack import as_bytes, pack, unpack
from tests.support.protobuf_wire import field
from tests.support.state_support import World, refused

ID, OTHER_ID, TOKEN, STREAM, NEXT = (f"abcdef01-0000-4000-8000-00000000000{n}" for n in range(5))
ACCEPTOR = p.Peering(ID, "east")
DIALER = p.Peering(OTHER_ID, "west", peer_server_addresses=["192.0.2.1:8503"])
DELETED = replace(ACCEPTOR, state=p.DELETING, raw_deleted_at=raw_bytes(encode_time(10**18)))
BUNDLE = p.TrustBundle("east.consul", "east", root_pems=["root"])
LATER = field(99, "later")


def write(world: World, peering: p.Peering) -> Any:
    return world.command(M.PEERING_WRITE, p.PeeringWriteRequest(peering))


def secrets(world: World, peering_id: str = ID, **step: p.Secret) -> Any:
    return world.command(M.PEERING_SECRETS_WRITE, p.SecretsRequest(peering_id, **step))


@pytest.fixture
def world() -> World:
    """An acceptor with an unused token and a bundle, and a dialer."""
    world = World()
    write(world, ACCEPTOR)
    write(world, DIALER)
    secrets(world, generate=p.Secret(TOKEN))
    world.command(M.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(BUNDLE))
    return world


def test_a_token_can_be_exchanged_only_once(world: World) -> None:
    assert "invalid establishment" in refused(secrets(world, exchange=p.Secret(NEXT, STREAM)))
    assert secrets(world, exchange=p.Secret(TOKEN, STREAM)) is None
    assert "already established" in refused(secrets(world, exchange=p.Secret(TOKEN, NEXT)))


def test_the_old_stream_secret_is_valid_until_the_new_one_is_used(world: World) -> None:
    secrets(world, exchange=p.Secret(TOKEN, STREAM))
    secrets(world, promote=p.Secret(STREAM))
    secrets(world, generate=p.Secret(TOKEN))
    secrets(world, exchange=p.Secret(TOKEN, NEXT))
    assert world.fsm.store.peerings.secrets(ID).stream == p.Secret(STREAM, NEXT)
    assert "invalid pending" in refused(secrets(world, promote=p.Secret(STREAM)))
    secrets(world, promote=p.Secret(NEXT))
    assert world.fsm.store.peerings.secrets(ID) == p.Secrets(ID, None, p.Secret(NEXT))


def test_neither_side_can_take_the_part_of_the_other(world: World) -> None:
    assert "other side" in refused(secrets(world, dial=p.Secret(STREAM)))
    assert "other side" in refused(secrets(world, OTHER_ID, generate=p.Secret(STREAM)))
    assert "dialing mode" in refused(write(world, replace(DIALER, peer_server_addresses=None)))


def test_a_deletion_ends_secrets_and_trust_and_cannot_be_undone(world: World) -> None:
    peerings = world.fsm.store.peerings
    name = p.NameRequest("EAST")
    assert "first marking" in refused(world.command(M.PEERING_DELETE, name))
    assert peerings.bundle("east").value

    write(world, DELETED)
    assert (peerings.secrets(ID), peerings.bundles().value) == (p.Secrets(ID), [])
    assert "marked for deletion" in refused(write(world, ACCEPTOR))
    world.command(M.PEERING_DELETE, name)
    assert [row.name for row in peerings.all().value] == ["west"]


def test_the_watch_of_one_peering_fires_for_each_of_its_changes_and_no_other(world: World) -> None:
    for change in (
        lambda: secrets(world, exchange=p.Secret(TOKEN, STREAM)),
        lambda: world.command(M.PEERING_TERMINATE, p.TerminateRequest(ID)),
        lambda: write(world, DELETED),
        lambda: world.command(M.PEERING_DELETE, p.NameRequest("east")),
    ):
        own, other = (world.fsm.store.peerings.with_id(key).watch for key in (ID.upper(), OTHER_ID))
        assert change() is None
        assert (own.has_fired(), other.has_fired()) == (True, False)


def test_a_snapshot_restores_all_rows_and_their_index(world: World) -> None:
    def rows() -> list[object]:
        peerings = world.fsm.store.peerings
        return [peerings.all()[:2], peerings.bundles()[:2], peerings.secrets(ID)]

    before = rows()
    world.fsm.restore(list(world.fsm.snapshot()))
    assert rows() == before


@pytest.mark.parametrize(
    ("type_", "command"),
    [
        (M.PEERING_SECRETS_WRITE, p.SecretsRequest(ID, dial=p.Secret("chosen by the peer"))),
        (M.PEERING_WRITE, p.PeeringWriteRequest(DIALER, p.SecretsRequest(ID, dial=p.Secret("x")))),
        (M.PEERING_WRITE, p.PeeringWriteRequest(replace(ACCEPTOR, name="east\0"))),
    ],
)
def test_a_leader_proposes_nothing_that_would_damage_consul(type_: M, command: Any) -> None:
    with pytest.raises(WireError, match=r"UUID|NUL"):
        check_command(type_, encode_command(type_, command)[1:])


def test_a_row_with_all_fields_survives_protobuf() -> None:
    row = replace(
        DELETED,
        meta={"b": "1", "a": ""},
        manual_server_addresses=["a:1"],
        peer_ca_pems=["root"],
        modify_index=2**64 - 1,
        remote=p.RemoteInfo("default", "dc9"),
    )
    assert decode_stored(encode_stored(row), p.Peering) == row


def stored(world: World) -> list[bytes]:
    """Returns the rows in a snapshot that was taken after a restore."""
    world.fsm.restore(list(world.fsm.snapshot()))
    return [as_bytes(unpack(record)) for _, record in dump(world.fsm.store.tables)]


def log(world: World, type_: M, row: bytes) -> None:
    world.index += 1
    assert world.fsm.apply(world.index, bytes([type_]) + field(1, row)) is None


def test_a_stored_row_keeps_unknown_fields_and_empty_messages() -> None:
    world = World()
    known = field(1, ID) + field(2, "east") + field(4, b"")
    remote = field(17, field(2, "dc9") + field(3, field(1, "eu") + field(98, 1)) + field(97, 2))
    log(world, M.PEERING_WRITE, known + remote + LATER)
    indexes = field(11, world.index) + field(12, world.index)
    assert stored(world) == [known + field(6, 1) + indexes + remote + LATER]


def test_a_stored_row_does_not_depend_on_the_order_of_its_map() -> None:
    def row_with(keys: str) -> list[bytes]:
        world = World()
        meta = (field(5, field(1, key) + field(2, "v")) for key in keys)
        log(world, M.PEERING_WRITE, field(1, ID) + field(2, "east") + b"".join(meta))
        return stored(world)

    assert row_with("zamq") == row_with("qmza")


def test_unknown_fields_survive_the_changes_of_a_row() -> None:
    world = World()
    log(world, M.PEERING_WRITE, field(1, ID) + field(2, "east") + LATER)
    log(world, M.PEERING_TRUST_BUNDLE_WRITE, field(2, "east") + field(4, "root") + LATER)
    write(world, replace(world.fsm.store.tables.peerings["east"], meta={"a": "b"}))
    world.command(M.PEERING_TERMINATE, p.TerminateRequest(ID))
    assert [row.endswith(LATER) for row in stored(world)] == [True, True]


def test_a_secret_keeps_its_unknown_fields_until_it_is_replaced(world: World) -> None:
    stream = field(3, field(1, STREAM) + LATER)
    row = field(1, ID) + field(2, field(1, TOKEN) + LATER) + stream + LATER
    world.fsm.restore([*world.fsm.snapshot(), bytes([M.PEERING_SECRETS_WRITE]) + pack(row)])
    assert stored(world)[-1] == row
    secrets(world, generate=p.Secret(NEXT))
    assert stored(world)[-1] == field(1, ID) + field(2, field(1, NEXT)) + stream


@pytest.mark.parametrize("number", [7, -1])
def test_an_unknown_state_is_stored_and_gives_no_access(world: World, number: int) -> None:
    secrets(world, exchange=p.Secret(TOKEN, STREAM))
    secrets(world, promote=p.Secret(STREAM))
    row = field(1, ID) + field(2, "east") + field(6, number)
    log(world, M.PEERING_WRITE, row)
    assert stored(world)[0].startswith(row)
    peerings = world.fsm.store.peerings
    assert json_view(peerings.get("east").value)["State"] == "UNDEFINED"
    assert not peerings.stream_secret(ID)
    assert (peerings.bundle("east").value, peerings.bundles().value) == (None, [])

    write(world, replace(ACCEPTOR, state=p.PENDING))
    assert peerings.stream_secret(ID) == STREAM
    assert peerings.bundle("east").value
