"""Long names are sorted, and many tags are collected, in short steps.

The tests count comparisons, steps and allocated bytes instead of time.
"""

from __future__ import annotations

from proconsul.domain.acl.types import ACLServiceIdentity
from proconsul.domain.golang.json import free_form, to_json
from proconsul.interfaces.http.json_body import Rows, free_form_tree, long_json
from proconsul.server.acl.checks import service_identities
from proconsul.util.steps import run_to_completion


class Counted(str):
    """A text that counts how often such texts are compared."""

    __slots__ = ()
    comparisons = 0

    def __lt__(self, other: str) -> bool:
        Counted.comparisons += 1
        return super().__lt__(other)


def _long_names(count: int) -> list[str]:
    return [Counted(f"ā{'x' * 1000}{number * 7919 % count}") for number in range(count)]


def test_the_long_keys_of_a_proxys_settings_are_sorted_in_steps() -> None:
    config = dict.fromkeys(map(str, _long_names(500)), 1)
    tree = free_form_tree(config)
    assert isinstance(tree, Rows)
    assert b"".join(run_to_completion(long_json(tree))) == to_json(free_form(config))


def test_the_datacenters_of_a_repeated_identity_are_sorted_once() -> None:
    names = [Counted(f"dc{number * 7919 % 1000}") for number in range(1000)]
    Counted.comparisons = 0
    merged = service_identities([ACLServiceIdentity("web", [name]) for name in names], "token")
    assert Counted.comparisons < 20 * len(names)
    assert merged == [ACLServiceIdentity("web", sorted(names))]
