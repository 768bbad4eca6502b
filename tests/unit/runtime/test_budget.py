"""Tests which requests the memory quota refuses, and when their memory is released."""

import asyncio
from collections.abc import Hashable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.runtime.budget import MODERATE_BYTES, Account, ByteBudget, charge
from proconsul.runtime.clients import BusyError

LARGE = 2 * MODERATE_BYTES


def test_one_client_gets_half_and_all_clients_get_the_limit() -> None:
    budget = ByteBudget[Hashable](100)
    assert [budget.try_add("a", 25) for _ in range(3)] == [True, True, False]
    assert budget.try_add("b", 50)
    assert not budget.try_add("c", 1)
    budget.add("a", -25)
    assert budget.try_add("c", 1)


def test_large_requests_cannot_keep_moderate_ones_out() -> None:
    budget = ByteBudget[Hashable](4 * LARGE)
    for owner in "aabb":
        Account(budget).grow_to(LARGE, owner)
    with pytest.raises(BusyError):
        Account(budget).grow_to(LARGE, "c")
    Account(budget).grow_to(MODERATE_BYTES, "a")


def test_moderate_requests_of_one_client_leave_capacity_for_large_ones_of_others() -> None:
    budget = ByteBudget[Hashable](100)
    while budget.try_add("a", 1, is_moderate=True):
        pass
    assert budget.total == 75
    assert budget.try_add("b", 50)


def test_a_request_is_not_refused_for_its_own_size() -> None:
    account = Account(ByteBudget[Hashable](LARGE))
    for size in (LARGE, 5 * LARGE, 10 * LARGE):
        account.grow_to(size, "a")
    assert account.size == 10 * LARGE


async def test_a_request_pays_only_for_its_own_task_and_only_until_it_ends() -> None:
    async def refresh() -> None:
        charge(LARGE)

    budget = ByteBudget[Hashable](LARGE)
    with Account(budget):
        charge(LARGE)
        await asyncio.create_task(refresh())
        assert budget.total == LARGE
    charge(LARGE)
    assert budget.total == 0


@given(st.lists(st.tuples(st.integers(0, 5), st.sampled_from([b"", b"a", b"bb", b"cccc"]))))
def test_a_shared_buffer_counts_once_while_anybody_holds_it(
    changes: list[tuple[int, bytes]],
) -> None:
    budget = ByteBudget[int](100)
    model: dict[int, bytes] = {}
    for owner, buffer in changes:
        model[owner] = buffer
        if buffer:
            budget.set_shared(owner, buffer, len(buffer))
        else:
            budget.release(owner)
        assert budget.total == sum(map(len, set(model.values())))


def test_the_last_owner_is_evicted_for_its_size_but_not_for_being_slow() -> None:
    budget = ByteBudget[str](100)
    for owner, size in (("a", 60), ("b", 10), ("c", 200)):
        budget.set(owner, size)
    assert list(budget.evict_slowest()) == ["a", "b"]
    budget.set("a", 60)
    assert list(budget.evict_largest()) == ["c"]
    assert list(budget.evict_largest(reserved=50)) == ["a"]
