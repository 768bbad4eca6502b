"""The result of a check that has failed.

A check returns `Refusal | None` if its callers collect, combine or display the result. An action that fails
raises an error instead.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why something is invalid or not allowed. It is always true, even if the reason is empty."""

    reason: str
    """A message for operators."""

    def __str__(self) -> str:
        return self.reason
