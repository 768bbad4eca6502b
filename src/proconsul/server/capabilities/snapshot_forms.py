"""Rewrites a snapshot for a later Consul than 1.16.

The snapshots on disk hide what Consul 1.16 would misread, because they do not know their reader. Only a
copy that is sent to a known release, or saved for a named one, shows it more.
"""

from functools import partial
from typing import BinaryIO

from proconsul.compat.releases import CONSUL_1_16, CONSUL_2_0_4, Release
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry, ServiceIntentionsConfigEntry
from proconsul.domain.mesh.intentions.entries import has_later_matchers
from proconsul.runtime.snapshot_memory import MemoryGuard, memory_errors
from proconsul.server.archive_files import READ_BYTES, temporary_file
from proconsul.state.fsm import Fsm
from proconsul.util.errors import ProconsulError


def rewritten_for(reader: Release, state: BinaryIO) -> BinaryIO:
    """Takes over an open snapshot, and returns it or a temporary file, positioned at the start.

    It blocks for as long as a restore, and needs as much memory. Raises `ProconsulError` and `OSError`.
    """
    if reader is not CONSUL_2_0_4:
        return state
    with state:
        fsm = _restored(state)
    copy = temporary_file()
    try:
        copy.writelines(fsm.snapshot(reader))
        copy.seek(0)
    except BaseException:
        copy.close()
        raise
    return copy


def for_unknown_reader(state: BinaryIO) -> BinaryIO:
    """Like `rewritten_for`, but refuses a snapshot that hides rows from 1.16 which 2.0.4 must get.

    A server would keep the wrong form for good, and enforce it once it leads.
    """
    try:
        if any(map(_depends_on_reader, _restored(state).store.tables.config_entries.values())):
            raise ProconsulError("gossip does not know yet which program that server runs")
        state.seek(0)
    except BaseException:
        state.close()
        raise
    return state


def _depends_on_reader(entry: ConfigEntry) -> bool:
    if isinstance(entry, ServiceIntentionsConfigEntry):
        sources = entry.sources or ()
        return any(has_later_matchers(row.permissions or (), CONSUL_1_16) for row in sources)
    return CONSUL_2_0_4.has(entry.NEEDS) and not CONSUL_1_16.has(entry.NEEDS)


def _restored(state: BinaryIO) -> Fsm:
    guard = MemoryGuard()

    def checked(chunk: bytes) -> bytes:
        guard.check(len(chunk), 0, 0)
        return chunk

    fsm = Fsm()
    with memory_errors():
        fsm.restore(map(checked, iter(partial(state.read, READ_BYTES), b"")))
    return fsm
