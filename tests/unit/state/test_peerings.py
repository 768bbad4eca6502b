"""The life of a peering in the state. tests/current/test_current_fuzzer.py compares it with Consul's."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from proconsul.domain.base import raw_bytes
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType as M
from proconsul.domain.log.messages import encode_command
from proconsul.domain.peering import types as p
from proconsul.domain.peering.protobuf import decode_stored, encode_stored
from proconsul.state.errors import FsmError
from proconsul.util.errors import WireError
from proconsul.wire.gotime import encode_time
from tests.support.protobuf_wire import field
from tests.support.state_support import World, refused

ID, OTHER_ID, TOKEN, STREAM, NEXT = (f"abcdef01-0000-4000-8000-00000000000{n}" for n in range(5))
ACCEPTOR = p.Peering(ID, "east")
DIALER = p.Peering(OTHER_ID, "west", peer_server_addresses=["192.0.2.1:8503"])
DELETED = replace(ACCEPTOR, state=p.DELETING, raw_deleted_at=raw_bytes(encode_time(10**18)))
BUNDLE = p.TrustBundle("east.consul", "east", root_pems=["root"])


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
    peerings, name = world.fsm.store.peerings, p.NameRequest("EAST")
    assert "first marking" in refused(world.command(M.PEERING_DELETE, name))
    assert peerings.bundle("east").value

    write(world, DELETED)
    assert (peerings.secrets(ID), peerings.bundles().value) == (p.Secrets(ID), [])
    assert "marked for deletion" in refused(write(world, ACCEPTOR))
    world.command(M.PEERING_DELETE, name)
    assert [row.name for row in peerings.all().value] == ["west"]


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


def test_an_unknown_field_is_skipped_but_an_unknown_state_stops_the_server() -> None:
    fsm, row = World().fsm, field(1, ID) + field(2, "east")
    fsm.apply(1, bytes([M.PEERING_WRITE]) + field(1, row + field(99, "later")))
    assert fsm.store.peerings.get("east").value
    with pytest.raises(FsmError, match="7 is not a valid State"):  # it might mean "no access"
        fsm.apply(2, bytes([M.PEERING_WRITE]) + field(1, row + field(6, 7)))
