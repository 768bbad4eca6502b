"""Rewrites a snapshot for a later Consul than 1.16.

The snapshots on disk hide what Consul 1.16 would misread, because they do not know their reader. Only a
copy that is sent to a known release, or saved for a named one, shows it more.
"""

from functools import partial
from typing import BinaryIO

from proconsul.compat.releases import CONSUL_2_0_4, Release
from proconsul.runtime.snapshot_memory import MemoryGuard, memory_errors
from proconsul.server.operator.archive_files import READ_BYTES, temporary_file
from proconsul.state.fsm import Fsm


def rewritten_for(reader: Release, state: BinaryIO) -> BinaryIO:
    """Takes over an open snapshot, and returns it or a temporary file, positioned at the start.

    It blocks for as long as a restore, and needs as much memory. Raises `ProconsulError` and `OSError`.
    """
    if reader is not CONSUL_2_0_4:
        return state
    guard = MemoryGuard()

    def checked(chunk: bytes) -> bytes:
        guard.check(len(chunk), 0, 0)
        return chunk

    fsm = Fsm()
    with state, memory_errors():
        fsm.restore(map(checked, iter(partial(state.read, READ_BYTES), b"")))
    copy = temporary_file()
    try:
        copy.writelines(fsm.snapshot(reader))
        copy.seek(0)
    except BaseException:
        copy.close()
        raise
    return copy
