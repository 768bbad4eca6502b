"""A log of Consul 1.16.4 from its first entry, and Consul's snapshot of the result (`record_log.py`)."""

import lzma
from pathlib import Path

import msgpack

from proconsul.state.fsm import Fsm
from tests.interop.replica_support import differences

_RECORDING = Path(__file__).with_name("log_and_state.msgpack.xz")
LOG, STATE = msgpack.unpackb(lzma.decompress(_RECORDING.read_bytes()))


def test_replaying_the_log_gives_consuls_snapshot() -> None:
    fsm = Fsm()
    for index, command in LOG:
        fsm.apply(index, command)
    assert not (found := differences(b"".join(fsm.snapshot()), STATE)), "\n".join(found)
    assert len(fsm.store.tables.virtual_ips) > 3


def test_consuls_snapshot_survives_a_restore() -> None:
    fsm = Fsm()
    fsm.restore([STATE])
    assert not (found := differences(b"".join(fsm.snapshot()), STATE)), "\n".join(found)
