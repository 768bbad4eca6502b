"""Histories stay within their limits, and merging them gives what really happened."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.federation import history as h


def link(unix_s: float, state: str, to: str = "dc2") -> h.Change:
    return h.Change(unix_s, "dc1", h.LINK, to, state)


def start(unix_s: float, node: str) -> h.Change:
    return h.Change(unix_s, "dc1", h.START, node, h.WORKS)


def states(histories: dict[str, list[h.Change]]) -> list[tuple[float, str]]:
    return [(row.unix_s // 10, row.state) for row in h.merge(histories) if row.kind == h.LINK]


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(
            st.sampled_from([h.WORKS, h.FAILS]),
            st.dictionaries(st.sampled_from("abcde"), st.integers(0, 8), min_size=1),
        )
    )
)
def test_servers_that_crash_and_lag_still_give_each_change_once(
    periods: list[tuple[str, dict[str, int]]],
) -> None:
    """Each period of ten seconds has a state, and the servers that run, with their delays."""
    histories: dict[str, list[h.Change]] = {node: [] for node in "abcde"}
    expected = []
    previous = ""
    ran: set[str] = set()
    for number, (state, delays) in enumerate(periods):
        for node, delay_s in delays.items():
            if node not in ran:
                histories[node].append(start(10 * number, node))
            if node not in ran or state != previous:
                histories[node].append(link(10 * number + delay_s, state))
        if state != previous:
            expected.append((number, state))
        previous = state
        ran = set(delays)
    for node in histories.keys() - ran:  # only a running server can report
        histories[node].append(start(10 * len(periods), node))
    assert states(histories) == expected


def test_one_isolated_server_invents_no_outage() -> None:
    steady = [link(0, h.WORKS)]
    isolated = [*steady, link(10, h.FAILS), link(90, h.WORKS)]
    assert states({"a": steady, "b": steady, "c": isolated}) == [(0, h.WORKS)]


def test_a_clock_that_steps_back_does_not_reorder_changes() -> None:
    assert states({"a": [link(50, h.FAILS), link(20, h.WORKS)]})[-1][1] == h.WORKS


def test_a_flapping_link_evicts_only_its_own_history() -> None:
    others = [link(0, h.FAILS, "dc3"), link(1, h.WORKS, "dc3")]
    flaps = [link(second, (h.WORKS, h.FAILS)[second % 2]) for second in range(2, 5000)]
    assert h.trim(others + flaps, []) == others + flaps[-h.TRACK_EVENTS_MAX :]


def test_the_present_state_outlives_any_number_of_other_changes() -> None:
    oldest = link(0, h.FAILS)
    kept = h.trim([oldest, *(link(1, h.REMOVED, f"x{n}") for n in range(5000))], [oldest.track])
    assert (kept[0], len(kept)) == (oldest, h.EVENTS_MAX)
