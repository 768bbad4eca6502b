"""Tests which requests the memory quota refuses, and when their memory is released."""

from __future__ import annotations

import asyncio

import pytest

from proconsul.runtime.clients import BusyError
from proconsul.runtime.quota import MODERATE_BYTES, Account, Quota, charge
from proconsul.util.steps import Steps, Tally, run_to_completion

LARGE = 2 * MODERATE_BYTES


def test_one_client_gets_half_and_all_clients_get_the_limit() -> None:
    quota = Quota(100)
    assert [quota.take("a", 25) for _ in range(3)] == [True, True, False]
    assert quota.take("b", 50)
    assert not quota.take("c", 1)
    quota.give_back("a", 25)
    assert quota.take("c", 1)


def test_large_requests_cannot_keep_moderate_ones_out() -> None:
    quota = Quota(4 * LARGE)
    for owner in "aabb":
        Account(quota).grow_to(LARGE, owner)
    with pytest.raises(BusyError):
        Account(quota).grow_to(LARGE, "c")
    Account(quota).grow_to(MODERATE_BYTES, "a")


def test_moderate_requests_of_one_client_leave_room_for_large_ones_of_others() -> None:
    quota = Quota(100)
    while quota.take("a", 1, is_moderate=True):
        pass
    assert quota.used == 75
    assert quota.take("b", 50)


def test_a_request_is_not_refused_for_its_own_size() -> None:
    account = Account(Quota(LARGE))
    for size in (LARGE, 5 * LARGE, 10 * LARGE):
        account.grow_to(size, "a")
    assert account.size == 10 * LARGE


def test_a_request_pays_only_for_its_own_task_and_only_until_it_ends() -> None:
    async def refresh() -> None:
        charge(LARGE)

    async def request() -> None:
        quota = Quota(LARGE)
        with Account(quota):
            charge(LARGE)
            await asyncio.create_task(refresh())
            assert quota.used == LARGE
        charge(LARGE)
        assert quota.used == 0

    asyncio.run(request())


def test_a_computation_is_stopped_in_the_step_that_finds_no_room() -> None:
    quota, tally = Quota(4 * LARGE), Tally()

    def growing() -> Steps[None]:
        for _ in range(100):
            tally.size += LARGE
            yield
            quota.take("a", LARGE, held=tally.size)  # other requests of this client

    with pytest.raises(BusyError):
        run_to_completion(Account(quota).charged(growing(), tally, "a"))
    assert tally.size <= 3 * LARGE
