"""The loop that repeats a blocking query."""

from contextlib import aclosing
from unittest.mock import AsyncMock

import pytest

from proconsul.domain.errors import NoLeaderError
from proconsul.domain.options import QueryMeta
from proconsul.rpc.follow import follow
from proconsul.runtime.backoff import Backoff


async def test_each_query_blocks_on_the_last_index_unless_the_last_query_failed() -> None:
    errors = [NoLeaderError(), TimeoutError()]
    reported = []
    backoff = Backoff(0, 0)
    fetch = AsyncMock(side_effect=[QueryMeta(7), QueryMeta(3), *errors, QueryMeta(0), QueryMeta(9)])
    async with aclosing(follow(fetch, reported.append, backoff)) as responses:
        assert [(await anext(responses)).index for _ in range(4)] == [7, 3, 0, 9]
    assert [call.args[0] for call in fetch.call_args_list] == [0, 7, 3, 0, 0, 1]
    assert (reported, backoff.failures) == (errors, 0)


async def test_a_bug_is_raised_to_the_supervisor() -> None:
    with pytest.raises(KeyError):
        await anext(follow(AsyncMock(side_effect=KeyError), pytest.fail))
