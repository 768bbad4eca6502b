"""Merging repeated service identities takes no quadratic time."""

from proconsul.domain.acl.types import ACLServiceIdentity
from proconsul.server.acl.checks import service_identities


class Counted(str):
    """A text that counts how often such texts are compared."""

    __slots__ = ()
    comparisons = 0

    def __lt__(self, other: str) -> bool:
        Counted.comparisons += 1
        return super().__lt__(other)


def test_the_datacenters_of_a_repeated_identity_are_sorted_once() -> None:
    names = [Counted(f"dc{number * 7919 % 1000}") for number in range(1000)]
    Counted.comparisons = 0
    merged = service_identities([ACLServiceIdentity("web", [name]) for name in names], "token")
    assert Counted.comparisons < 20 * len(names)
    assert merged == [ACLServiceIdentity("web", sorted(names))]
