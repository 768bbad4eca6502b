"""Applies commands to a snapshot's state in a file, before that state is restored."""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from typing import BinaryIO

from proconsul.domain.errors import RestoreError
from proconsul.state.errors import FsmError, StateError
from proconsul.state.fsm import Fsm
from proconsul.state.store import Store

type Amendment = Callable[[Store], Iterable[bytes]]
"""Returns the encoded commands that a snapshot with this state needs. It may also write rows itself."""

READ_BYTES = 256 << 10


def amend(state: BinaryIO, index: int, *amendments: Amendment) -> None:
    """Rewrites the file. `index` is the last one in use. It blocks, and raises `RestoreError`."""
    fsm = Fsm()
    try:
        state.seek(0)
        fsm.restore(iter(partial(state.read, READ_BYTES), b""))
        for command in chain.from_iterable(amendment(fsm.store) for amendment in amendments):
            # Raft gives the restored state at least this index.
            if isinstance(result := fsm.apply(index + 1, command), StateError):
                raise RestoreError(f"failed to restore snapshot: {result}")
        state.seek(0)
        state.truncate()
        state.writelines(fsm.snapshot())
        state.flush()
    except (FsmError, StateError, OSError) as error:
        raise RestoreError(f"failed to restore snapshot: {error}") from error
