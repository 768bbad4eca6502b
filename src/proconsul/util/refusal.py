"""The result of a check that has failed.

A check returns `Refusal | None` if its callers collect, combine or display the result. An action that fails
raises an error instead.
"""

# mypy: disable-error-code="explicit-override"


class Refusal:
    """Why something is invalid or not allowed. It is always true, even if the reason is empty."""

    # Every command loads this module, and `dataclasses` would slow its start.
    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason
        """A message for operators."""

    def __str__(self) -> str:
        return self.reason

    def __repr__(self) -> str:
        return f"Refusal({self.reason!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Refusal) and self.reason == other.reason

    def __hash__(self) -> int:
        return hash(self.reason)
