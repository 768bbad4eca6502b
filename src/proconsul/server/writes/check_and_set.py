"""The condition of a write with `?cas=` to an ACL object or an intention.

Consul's commands for these rows have no condition, and must stay as its servers know them. So the leader
compares the index itself, while no other write to the row is in flight (`in_flight.py`).
"""

from typing import Protocol

from msgspec import UNSET, UnsetType

from proconsul.domain.errors import RowChangedError


class _Row(Protocol):
    @property
    def modify_index(self) -> int: ...


def require_unchanged(stored: _Row | None, cas: int | UnsetType) -> None:
    """Raises `RowChangedError` if `cas` is set, and is not the row's index. A missing row has the index 0."""
    if cas is not UNSET and cas != (stored.modify_index if stored else 0):
        raise RowChangedError
