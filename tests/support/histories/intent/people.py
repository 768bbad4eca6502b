"""Which tokens and certificates of people count, by docs/how-to/people.md.

`-access=restore` rewinds their tokens like all others, but never a removal. A logout ends no certificate.
"""

from dataclasses import dataclass, field

PEOPLE = ("ada", "bob")


@dataclass
class People:
    tokens: dict[str, list[str]] = field(default_factory=dict)
    """The names of all tokens that each person has ever had, the newest last."""
    removed: set[str] = field(default_factory=set)
    """The tokens that a removal has ended, together with their certificates."""
    closed: set[str] = field(default_factory=set)
    """Those of them whose removal closes connections."""
    total_cutoffs: int = 0
    """How often a removal has closed all connections, because a full member was away."""
    certificates: list[tuple[str, str]] = field(default_factory=list)
    """The token and the signing site of each saved certificate."""

    def newest(self, person: str) -> str:
        """Returns her newest token, or "" if she has never had one."""
        return self.tokens.get(person, [""])[-1]
