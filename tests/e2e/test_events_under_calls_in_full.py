"""Every event, under calls of every protocol on every path, on a near link, a far one and a tunnel.

`PROCONSUL_CALLS_ON=current-consul` measures Consul, which made no promise, so that only an error of the test
itself fails. `PROCONSUL_CALLS_EVERYWHERE` runs each event in all layouts. Each layout has its own world, so
`make test-all` runs the layouts concurrently.
"""

import os
from collections.abc import Iterator

import pytest

from proconsul.testing.worlds import Software, Worlds
from tests.e2e.calls.events import EVENTS
from tests.e2e.calls.plan import LAYOUTS, Layout, layouts_of, main_layouts_of
from tests.e2e.calls.trial import RESULTS, Event, Trials, explain

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

SOFTWARE = Software(os.environ.get("PROCONSUL_CALLS_ON", "proconsul"))


def _marks_of(layout: Layout, event: Event) -> Iterator[pytest.MarkDecorator]:
    yield pytest.mark.xdist_group(str(layout))
    if layout not in main_layouts_of(event.name):
        yield pytest.mark.explore


CASES = [
    pytest.param(layout, event, id=f"{layout}-{event.name}", marks=[*_marks_of(layout, event)])
    for layout in LAYOUTS
    for event in EVENTS.values()
    if layout in layouts_of(event.name) or "PROCONSUL_CALLS_EVERYWHERE" in os.environ
    if SOFTWARE is Software.PROCONSUL or not (event.ours_only or layout.has_tunnels)
]


@pytest.fixture(scope="module")
def trials(worlds: Worlds) -> Iterator[Trials]:
    trials = Trials(worlds, SOFTWARE, RESULTS)
    yield trials
    trials.close()


@pytest.mark.parametrize(("layout", "event"), CASES)
def test_the_promises_hold(trials: Trials, layout: Layout, event: Event) -> None:
    result = trials.run(layout, event)
    if SOFTWARE is Software.PROCONSUL and not result["kept"]:
        pytest.fail(explain(result), pytrace=False)
