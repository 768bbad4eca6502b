"""Guards in the log and in snapshots, and the form of portable records there."""

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.domain.log.guard import Guard
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.requirements import without_guarded_fields
from proconsul.raft.errors import EntryNotApplied
from proconsul.server.replication.fingerprint import FINGERPRINT
from proconsul.state.errors import FsmError
from proconsul.state.fsm import Fsm
from proconsul.util.errors import NewerDataError
from tests.support.state_support import World

NEWER = [{"Name": "db", "DisableAutoHostRewrite": True}]


def test_a_snapshot_has_a_guard_only_while_a_row_needs_it() -> None:
    world = World()
    restored = Fsm()
    for services, needed in ((NEWER, Capability.HOST_REWRITE_OPT_OUT), ([], Capability.NONE)):
        world.entry("terminating-gateway", "edge", Services=services)
        restored.restore(world.fsm.snapshot())
        assert restored.store.tables.needed == needed


def test_a_snapshot_that_needs_an_unknown_capability_is_refused() -> None:
    guard = encode_command(MessageType.GUARD, Guard(("FUTURE",)))
    with pytest.raises(FsmError, match=r"need FUTURE.*Run the newer release"):
        Fsm().restore([*Fsm().snapshot(), guard])


def test_an_entry_that_needs_an_unknown_capability_halts_without_the_advice_to_skip_it() -> None:
    with pytest.raises(NewerDataError, match="need FUTURE") as raised:
        World().apply(MessageType.GUARD, Capabilities=["FUTURE"])
    assert "skip-entry" not in str(EntryNotApplied(1, raised.value))


def test_a_copy_for_all_releases_loses_only_the_guarded_fields() -> None:
    gateway = {"Kind": "terminating-gateway", "Name": "edge"}
    copy = without_guarded_fields([from_map(gateway | {"Services": NEWER})])
    assert copy == [from_map(gateway | {"Services": [{"Name": "db"}]})]


def test_a_record_that_an_earlier_build_wrote_is_typed_and_is_no_state_of_the_ca() -> None:
    world = World()
    restored = Fsm()
    row = {"ID": "proconsul:primary-fingerprint", "RootCert": '{"cluster_id":"a"}'}
    world.apply(MessageType.CONNECT_CA, Op="set-provider-state", ProviderState=row)
    restored.restore(world.fsm.snapshot())
    assert restored.store.metadata.get(FINGERPRINT).value.cluster_id == "a"
    assert not restored.store.tables.ca_provider_states
    assert not restored.store.metadata.has_rows(), "Consul 1.8 can still restore the snapshot"
