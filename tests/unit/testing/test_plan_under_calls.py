"""The plan and the verdict of the generated test in `tests/e2e/calls`."""

import itertools
import re
from collections.abc import Iterator
from copy import replace
from typing import Any

import pytest
from msgspec import inspect

from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from tests.e2e.calls import page
from tests.e2e.calls.config_changes import CHANGES, LEFT_OUT, MODES
from tests.e2e.calls.edge_changes import EDGE_BASELINE, EDGE_CHANGES
from tests.e2e.calls.entries import BASELINE
from tests.e2e.calls.events import EVENTS
from tests.e2e.calls.plan import (
    FAR,
    LAYOUTS,
    NEAR,
    PATHS,
    PROTOCOLS,
    SAMPLE,
    TUNNEL,
    layouts_of,
    main_layouts_of,
)
from tests.e2e.calls.verdict import Call, Facts, Stop, find_faults


def test_the_plan_covers_all_pairs() -> None:
    dimensions = (EVENTS, PROTOCOLS, PATHS, (NEAR, FAR, TUNNEL))
    rows = [
        (event.name, protocol, path, layout.link)
        for event in EVENTS.values()
        for layout in layouts_of(event.name)
        for path, protocol in itertools.product(layout.paths, PROTOCOLS)
    ]
    for first, second in itertools.combinations(range(len(dimensions)), 2):
        pairs = set(itertools.product(dimensions[first], dimensions[second]))
        assert {(row[first], row[second]) for row in rows} == pairs


def test_the_tiers_play_every_event_and_use_every_layout() -> None:
    assert {event for event in EVENTS if not main_layouts_of(event)} == set(SAMPLE)
    assert {layout for event in EVENTS for layout in main_layouts_of(event)} == set(LAYOUTS)


def test_only_a_lossy_link_gets_time_for_several_retransmissions() -> None:
    assert NEAR.backoff_s(12) == 13
    assert TUNNEL.backoff_s(12) == pytest.approx(13.8 + 27.6 + 55.2 + 110.4 + 120)


def leaves(kind: inspect.Type, value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yields every field below a type, with each value that it has in the JSON, or with "None"."""
    match kind:
        case inspect.StructType(fields=fields):
            assert set(value or ()) <= {field.encode_name for field in fields}, path
            for field in fields:
                name = field.encode_name
                yield from leaves(field.type, (value or {}).get(name), f"{path}.{name}")
        case inspect.UnionType(types=types):
            yield from leaves(next(t for t in types if t != inspect.NoneType()), value, path)
        case inspect.CollectionType(item_type=inner):
            for item in value or [None]:
                yield from leaves(inner, item, path)
        case inspect.DictType(value_type=inner):
            for item in value.values() if value else [None]:
                yield from leaves(inner, item, path)
        case _:
            yield path, str(value)


@pytest.mark.parametrize("kind", ENTRY_TYPES)
def test_every_field_is_changed_or_left_out_for_a_reason(kind: str) -> None:
    struct = inspect.type_info(ENTRY_TYPES[kind])
    unset = set(leaves(struct, None, kind))
    changed = set()
    baseline = BASELINE | EDGE_BASELINE
    for change in (CHANGES | EDGE_CHANGES).get(kind, []) + MODES.get(kind, []):
        before = list(leaves(struct, baseline.get((kind, next(iter(change.names)))), kind))
        after = list(leaves(struct, change.fields, kind))
        changed |= {
            leaf[0] for leaf in set(after) - unset if after.count(leaf) > before.count(leaf)
        }
    fields = {path for path, _ in unset}
    left_out = {path for path in fields if re.fullmatch("|".join(LEFT_OUT), path)}
    assert fields - changed == left_out, "see tests/e2e/calls/config_changes.py"


WORKED = Call(1, "local", "HTTP/1", "fast", started=20, ended=21, instance="v1")
LOST = replace(WORKED, instance="", error="closed")
MESSAGE = replace(WORKED, protocol="WebSocket", connected_to="v1")
CUT = replace(MESSAGE, instance="", error="closed")


@pytest.mark.parametrize(
    ("call", "ledger", "facts", "broken"),
    [
        (WORKED, "1 v1 api", Facts(0), []),
        (WORKED, "1 v1 api\n1 v2 api", Facts(0, accident=20), ["repeated"]),
        (WORKED, "1 v1 ext-api", Facts(0), ["misdirected"]),
        (WORKED, "1 v1 canary", Facts(0, redirected=19), []),
        (WORKED, "1 v1 api", Facts(0, withdrawn={"v1": 9}), ["misdirected"]),
        (WORKED, "1 v1 api", Facts(0, withdrawn={"v1": 11}), []),
        (MESSAGE, "1 v1 api", Facts(0, withdrawn={"v1": 9}), []),
        (MESSAGE, "1 v1 api", Facts(0, forbidden={"local": 9}), ["misdirected"]),
        (LOST, "", Facts(20.5), ["lost"]),
        (LOST, "", Facts(0, stops=[Stop(1)]), ["lost"]),
        (LOST, "", Facts(0, accident=6), []),
        (LOST, "", Facts(0, accident=4), ["lost"]),
        (LOST, "", Facts(0, accident=4, detection_s=2), []),
        (CUT, "", Facts(0, forbidden={"local": 19}), []),
        (CUT, "", Facts(0, forbidden={"peered": 19}), ["cut"]),
        (CUT, "", Facts(0, accident=19), ["cut"]),
        (CUT, "", Facts(0, stops=[Stop(19, instance="v1")]), []),
        (CUT, "", Facts(0, stops=[Stop(19, instance="v2")]), ["cut"]),
        (CUT, "", Facts(0, stops=[Stop(19, ["peered"])]), ["cut"]),
        (CUT, "", Facts(0, stops=[Stop(22)]), ["cut"]),
    ],
)
def test_the_verdict_follows_the_promises(
    call: Call, ledger: str, facts: Facts, broken: list[str]
) -> None:
    faults = find_faults([call], ledger, facts)
    assert [fault.counter for fault in faults if fault.breaks_promise] == broken


def test_the_report_shows_broken_promises_worse_rows_and_missing_runs() -> None:
    clean = {
        "event": "maintenance",
        "link": "near",
        "accident": False,
        "kept": True,
        "problems": [],
    }
    clean |= {"calls": 9, "lost": 0, "cut": 0, "repeated": 0, "misdirected": 0, "seconds": 0}
    ours = clean | {"software": "proconsul", "kept": False, "lost": 3, "seconds": 2.0}
    text = page.render_report([ours, clean | {"software": "current-consul"}])
    assert (
        "| An instance enters maintenance | **3 lost in 2 s** † | 0 | not run | not run |" in text
    )


def test_the_page_has_the_rows_that_the_script_writes() -> None:
    def first_cells(table: str) -> list[str]:
        return [line.split("|")[1] for line in table.strip().splitlines()]

    written = page.PAGE.read_text().partition(page.MARKER)[2]
    assert first_cells(written) == first_cells(page.render_page([]))


def test_the_page_shows_the_far_link() -> None:
    far = {"event": "wan_outage", "link": "far", "software": "proconsul", "accident": True}
    far |= {"kept": True, "problems": [], "seconds": 2.0}
    far |= {"lost": 3, "cut": 0, "repeated": 0, "misdirected": 0}
    text = page.render_page([far, far | {"link": "near", "lost": 9}])
    assert "| The WAN is down for 12 s | 3 lost in 2 s | not run |" in text
