"""Intentions: precedence, what matches, what is valid, the hash."""

from copy import replace
from typing import override

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.base import decode, encode
from proconsul.domain.kv.session import id_problem
from proconsul.domain.mesh.call.access import CalledSide, Caller, Enforcer, Policy, decide
from proconsul.domain.mesh.intentions.entries import source_id
from proconsul.domain.mesh.intentions.types import (
    Intention,
    InvalidIntentionError,
    Ranked,
    can_read,
    can_write,
    completed,
    validate,
    with_hash,
)
from proconsul.domain.mesh.requests import IntentionMatchEntry


def ixn(source: str, to: str, action: str = "allow", **more: str) -> Intention:
    return completed(Intention(source_name=source, destination_name=to, action=action, **more))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("source", "to", "precedence"),
    [("a", "b", 9), ("*", "b", 8), ("a", "*", 6), ("*", "*", 5)],
)
def test_precedence(source: str, to: str, precedence: int) -> None:
    assert ixn(source, to).precedence == precedence


def test_precedence_with_wildcard_namespaces() -> None:
    everything = ixn("*", "*", source_namespace="*", destination_namespace="*")
    assert everything.precedence == 1
    assert ixn("a", "*", destination_namespace="*").precedence == 3
    assert ixn("*", "b", source_namespace="*").precedence == 7


def test_order_and_matches() -> None:
    ranks = Ranked([ixn("*", "*"), ixn("b", "db"), ixn("*", "db"), ixn("a", "db"), ixn("a", "*")])
    names = [(intention.source_name, intention.destination_name) for intention in ranks.all]
    assert names == [("a", "db"), ("b", "db"), ("*", "db"), ("a", "*"), ("*", "*")]
    found = ranks.matching("destination", IntentionMatchEntry("default", "db"))
    assert found == ranks.all
    found = ranks.matching("source", IntentionMatchEntry("default", "a"))
    assert [intention.destination_name for intention in found] == ["db", "db", "*", "*"]
    assert ranks.matching("source", IntentionMatchEntry("other", "a")) == []
    found = ranks.matching("source", IntentionMatchEntry("default", "*"))
    assert {intention.source_name for intention in found} == {"*"}


@pytest.mark.parametrize(
    ("row", "decides"),
    [
        (ixn("a", "b"), True),
        (ixn("*", "b", "deny"), True),
        (ixn("x", "b"), False),
        (ixn("a", "b", source_namespace="n"), False),
    ],
)
def test_an_intention_decides_only_for_its_source(row: Intention, decides: bool) -> None:
    policy = replace(Policy.for_branch("shop", [row]), branches=())
    decision = decide(Caller("a", "dc1", ""), CalledSide("b", "dc1", Enforcer.OTHER), policy)
    assert decision.intention == (row if decides else None)


@pytest.mark.parametrize(
    ("intention", "problem"),
    [
        (ixn("", "b"), "SourceName must be set"),
        (ixn("a*", "b"), "SourceName: wildcard character '*' cannot be used with partial values"),
        (ixn("a", "b", destination_namespace="*"),
         "DestinationName: exact value cannot follow wildcard namespace"),
        (ixn("a", "b", "maybe"), "Action must be set to 'allow' or 'deny'"),
        (ixn("a", "b", source_type="x"), "SourceType must be set to 'consul'"),
        (ixn("a", "b", description="x" * 513), "Description exceeds maximum length 512"),
        (replace(ixn("a", "b"), meta={"k": "v" * 513}),
         'Meta value for key "k" exceeds maximum length 512'),
    ],
)  # fmt: skip
def test_invalid_writes_are_refused(intention: Intention, problem: str) -> None:
    with pytest.raises(InvalidIntentionError) as caught:
        validate(intention)
    assert str(caught.value) == f"1 error occurred:\n\t* {problem}\n\n"
    validate(ixn("a", "*", "deny"))


def test_the_hash_is_of_the_contents() -> None:
    intention = with_hash(replace(ixn("a", "b"), id="x", meta={"b": "2", "a": "1"}))
    assert len(intention.hash) == 32
    assert (
        with_hash(replace(intention, meta={"a": "1", "b": "2"}, modify_index=9)).hash
        == intention.hash
    )
    assert with_hash(intention.updated(5)).hash == intention.hash
    for change in ({"action": "deny"}, {"id": "y"}, {"meta": {"a": "1"}}, {"description": "d"}):
        assert with_hash(replace(intention, **change)).hash != intention.hash


def test_times_and_the_wire() -> None:
    intention = with_hash(
        ixn("a", "b").created(1_700_000_000_000_000_000).updated(1_800_000_000 * 10**9)
    )
    again = decode(encode(intention), Intention)
    assert again.created_at_ns == 1_700_000_000_000_000_000
    assert again.updated_at_ns == 1_800_000_000 * 10**9
    assert again.hash == intention.hash


class Limited(AllowAll):
    def __init__(self, names: str) -> None:
        super().__init__()
        self._names = names.split()

    @override
    def intention_read(self, service: str) -> bool:
        return service in self._names

    @override
    def intention_write(self, service: str) -> bool:
        return service in self._names


def test_permissions() -> None:
    assert can_read(ixn("a", "b"), Limited("a"))
    assert can_read(ixn("a", "b"), Limited("b"))
    assert not can_read(ixn("a", "b"), Limited("c"))
    assert can_write(Intention(), AllowAll()), "without ACLs validation alone refuses"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("x", "UUID must be 36 characters"),
        ("z" * 8 + "-0000-0000-0000-000000000000", "Invalid UUID"),
        ("0" * 28 + "-" + "0" * 7, "Input (without hyphens) must be even length"),
        ("-" * 8 + "0" * 28, 'UUID should have maximum of 4 "-"; got 8'),
    ],
)
def test_ids_that_cannot_be_looked_up(text: str, problem: str) -> None:
    assert problem in str(id_problem(text))
    assert id_problem("00000000-0000-0000-0000-000000000000") is None


def test_the_id_of_a_source_is_the_same_in_every_release_and_ignores_case() -> None:
    assert source_id("Wéb", "DB") == "64686b62-8e2d-5f57-97c2-0cff0e399cca"
