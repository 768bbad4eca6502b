"""Which list of people counts if the entrance's server lags, or is cut off from its leader."""

from typing import Any, cast

import pytest

from proconsul.client import ApiCall, ApiError, NoResponseError, calls
from proconsul.client.call import ApiResponse
from proconsul.domain.acl.ssh_access import EntranceRoster
from proconsul.domain.error_decoder import decode_error
from proconsul.domain.errors import AclNotFoundError
from proconsul.mesh.entrance.entrants import _newest_list

LAST = EntranceRoster(index=10)
SILENCE = NoResponseError("no leader responds")


def response(index: int, known_leader: str = "true") -> ApiResponse[Any]:
    headers = {"x-consul-index": str(index), "x-consul-knownleader": known_leader}
    return ApiResponse(calls.entrance.people(), 200, headers, b"{}")


class Leader:
    def __init__(self, outcome: int | Exception) -> None:
        self._outcome = outcome

    async def send(self, call: ApiCall[Any]) -> ApiResponse[Any]:
        assert call.query == calls.entrance.people(stale=False).query
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return response(self._outcome)


@pytest.mark.parametrize(
    ("stale", "of_leader", "expected"),
    [
        pytest.param(response(11), 99, 11, id="a follower's newer list"),
        pytest.param(response(10, "false"), 12, 12, id="a server that is cut off"),
        pytest.param(response(11, "false"), SILENCE, 11, id="a newer list without any leader"),
        pytest.param(response(9, "false"), SILENCE, 10, id="an older list without any leader"),
        pytest.param(response(9), 10, 10, id="a follower that lags"),
        pytest.param(response(3), 3, 3, id="a restore"),
    ],
)
async def test_only_the_leader_can_bring_an_older_list_back(
    stale: ApiResponse[Any], of_leader: int | ApiError, expected: int
) -> None:
    roster = await _newest_list(cast("Any", Leader(of_leader)), stale, LAST)
    assert roster.index == expected


async def test_the_leaders_refusal_counts_although_a_stale_server_accepts_the_token() -> None:
    leader = Leader(decode_error("ACL not found", ApiError))
    with pytest.raises(AclNotFoundError):
        await _newest_list(cast("Any", leader), response(10, "false"), LAST)
