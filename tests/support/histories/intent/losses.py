"""What a forced promotion does with the changes that the lost primary never sent.

It follows "When the former primary returns" in docs/how-to/runbooks/lost-primary.md. The new primary lacks
these changes until then. That is the only way in which access returns without a command that says so.
"""

from dataclasses import dataclass

from tests.support.histories.intent.keys import Keys
from tests.support.histories.intent.policy import Policy, Source

LOSABLE_STEPS = frozenset(("leave", "allow", "deny", "delete", "delete_token", "put"))
"""The model covers the promotion of a site that has missed only such steps."""


@dataclass
class Loss:
    """What a former primary has, and its successor lacked."""

    epoch: int
    """The number of the promotion."""
    actions: dict[Source, str]
    """The sources that it has written."""
    deleted_keys: dict[str, str]

    @classmethod
    def between(cls, epoch: int, former: tuple[Policy, Keys], new: tuple[Policy, Keys]) -> Loss:
        written = former[0].sources().items() - new[0].sources().items()
        copies = (key for key in new[1].values if key.startswith(tuple(new[1].shared)))
        deleted = {key: new[1].values[key] for key in copies if key not in former[1].values}
        return cls(epoch, dict(written), deleted)

    def needs_review(self, policy: Policy, keys: Keys) -> bool:
        """Returns True if the former primary has lost a change, now that it has these copies."""
        is_undone = self.actions.items() - policy.sources().items()
        return bool(is_undone or self.deleted_keys.items() & keys.values.items())
