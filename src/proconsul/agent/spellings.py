"""Finds IDs that differ only in case. The catalog treats them as one ID, but an agent does not."""

from __future__ import annotations

from proconsul.util.gocase import go_lower


class Spellings:
    """An index of the IDs with capital letters. Other IDs need no memory."""

    def __init__(self) -> None:
        self._by_lower_case: dict[str, set[str]] = {}

    def add(self, row_id: str) -> None:
        """Notes that an ID is in use."""
        if (lower := go_lower(row_id)) != row_id:
            self._by_lower_case.setdefault(lower, set()).add(row_id)

    def discard(self, row_id: str) -> None:
        """Forgets an ID, if it was added."""
        if spellings := self._by_lower_case.get(lower := go_lower(row_id)):
            spellings.discard(row_id)
            if not spellings:
                del self._by_lower_case[lower]

    def of(self, row_id: str) -> list[str]:
        """Returns the ID in lower case, and its other spellings that are in use."""
        lower = go_lower(row_id)
        return [lower, *self._by_lower_case.get(lower, ())]
