"""Records in the table of system metadata."""

from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.system_metadata import Record, SystemMetadataEntry
from proconsul.state.fsm import Fsm

COUNTER = Record("counter", int)
COUNTERS = Record("counters", int)


def write(fsm: Fsm, index: int, key: str, value: str, expected: int = 0) -> object:
    entry = SystemMetadataEntry(key, value, modify_index=expected)
    return fsm.apply(index, encode_command(MessageType.RECORD, entry))


def test_a_record_changes_only_at_the_expected_index() -> None:
    fsm = Fsm()
    assert write(fsm, 5, COUNTER.key(), "1")
    assert not write(fsm, 6, COUNTER.key(), "2")
    assert not write(fsm, 7, COUNTER.key(), "", expected=4)
    assert fsm.store.metadata.get(COUNTER).value == 1
    assert write(fsm, 8, COUNTER.key(), "", expected=5)
    assert not fsm.store.metadata.has_records()


def test_records_survive_a_snapshot_and_are_listed_by_kind() -> None:
    fsm = Fsm()
    restored = Fsm()
    for index, key in enumerate((COUNTER.key("b"), COUNTER.key("a"), COUNTERS.key()), 1):
        write(fsm, index, key, str(index))
    restored.restore(fsm.snapshot())
    assert restored.store.metadata.all(COUNTER).value == [2, 1]
    assert write(restored, 4, COUNTER.key("a"), "7", expected=2)
