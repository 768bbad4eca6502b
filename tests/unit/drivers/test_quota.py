"""The memory of unfinished requests: who is refused, and when it is given back."""

from __future__ import annotations

from contextvars import Context

import pytest

from proconsul.drivers.quota import MODERATE_BYTES, Account, Quota, charge
from proconsul.drivers.turns import BusyError
from proconsul.util.steps import Steps, Tally, finished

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
        Account(quota).add(LARGE, owner)
    with pytest.raises(BusyError):
        Account(quota).add(LARGE, "c")
    Account(quota).add(MODERATE_BYTES, "a")


def test_a_request_is_not_refused_for_its_own_size() -> None:
    account = Account(Quota(LARGE))
    for _ in range(10):
        account.add(LARGE, "a")
    assert account.size == 10 * LARGE


def test_a_task_that_outlives_its_request_is_not_charged() -> None:
    def request() -> None:
        quota = Quota(LARGE)
        with Account(quota):
            charge(LARGE)
            assert quota.used == LARGE
        charge(LARGE)
        assert quota.used == 0

    Context().run(request)


def test_a_computation_is_stopped_in_the_step_that_finds_no_room() -> None:
    quota, tally = Quota(4 * LARGE), Tally()

    def growing() -> Steps[None]:
        for _ in range(100):
            tally.size += LARGE
            yield
            quota.take("a", LARGE, is_moderate=True)  # other requests of this client

    with pytest.raises(BusyError):
        finished(Account(quota).charged(growing(), tally, "a"))
    assert tally.size <= 3 * LARGE
