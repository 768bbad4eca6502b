"""The line that says where a change is."""

from unittest import mock

import pytest

from proconsul.cli import arrival
from proconsul.client import ApiError
from proconsul.client.models import ArrivalReport
from proconsul.config.goflags import parse
from proconsul.domain.federation.arrival import KINDS


def test_the_line_stays_short_with_a_hundred_sites() -> None:
    silent = [{"Datacenter": f"shop{number}", "Reason": "silent"} for number in range(60)]
    consul = {"Datacenter": "old", "Reason": "runs Consul", "Unknown": True}
    assert arrival.describe({"Sites": 100, "Pending": [consul, *silent]}) == (
        "Arrived in 39 of 100 sites. Not yet: shop0 (silent), shop1 (silent), shop2 (silent) and 57 more."
        " Unknown: old (runs Consul)."
    )


def _wait_for(*responses: object) -> int:
    client = mock.Mock()
    client.using().federation.arrival.side_effect = responses
    parsed = parse([arrival.WAIT_FLAG], ["-wait", "1m"])
    return arrival.await_on_request(parsed, client, arrival.TOKENS)


@pytest.mark.parametrize("status", [404, 501])
def test_an_agent_or_server_of_consul_fails_the_wait(
    status: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _wait_for(ApiError("", status)) == 2
    assert "runs Consul" in capsys.readouterr().err


def test_the_wait_ends_when_only_sites_remain_that_cannot_confirm() -> None:
    consul = {"Datacenter": "old", "Unknown": True, "Final": True}
    assert _wait_for(ArrivalReport.from_raw({"Sites": 2, "Pending": [consul]})) == 2


def test_nothing_is_claimed_after_a_promotion_that_may_have_lost_the_write(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(arrival, "POLL_S", 0)
    before = {"Sites": 2, "Pending": [{"Datacenter": "dc2"}], "History": "0/0"}
    after = {"Sites": 2, "Pending": [], "History": "1/0"}
    assert _wait_for(*map(ArrivalReport.from_raw, (before, after))) == 2
    assert "Arrived" not in capsys.readouterr().err


def test_the_commands_name_the_kinds_as_the_api_does() -> None:
    named = arrival.ENTRIES, arrival.INTENTIONS, arrival.POLICIES, arrival.ROLES, arrival.TOKENS
    assert {*named, arrival.MEMBERSHIP, arrival.REMOVED_PEOPLE} == set(KINDS)
