"""A sample of `test_events_under_calls_in_full.py`, on all paths, and a control of its counters."""

import time
from collections.abc import Iterator

import pytest

from proconsul.testing.worlds import Software, Worlds
from tests.e2e.calls.events import EVENTS
from tests.e2e.calls.plan import LONG_LIVED, NEAR, PATHS, REQUESTS, SAMPLE, Layout
from tests.e2e.calls.trial import Event, Trial, Trials, explain

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.ci]

LAYOUT = Layout(NEAR, relay=True)
LONGER = ("critical", "new_version", "gateway_machine_silenced")


@pytest.fixture(scope="module")
def trials(worlds: Worlds) -> Iterator[Trials]:
    trials = Trials(worlds, Software.PROCONSUL)
    yield trials
    trials.close()


@pytest.mark.parametrize(
    "event", [*SAMPLE, *(pytest.param(name, marks=pytest.mark.explore) for name in LONGER)]
)
def test_the_promises_hold(trials: Trials, event: str) -> None:
    result = trials.run(LAYOUT, EVENTS[event])
    assert result["kept"], explain(result)


def sabotage(trial: Trial) -> None:
    """Sends requests to the wrong service, repeats those that fail, and kills all applications."""
    route = {"Destination": {"Service": "ext-api", "RetryOnStatusCodes": [500]}}
    with trial.calls():
        trial.deployment.write("service-router", "api", {"Routes": [route]})
        trial.deployment.wait_for_replication()
        time.sleep(18)  # one of five requests fails, and they are up to 3 s apart
        for instance in trial.deployment.instances:
            instance.application.kill()
            trial.cleanup.callback(instance.application.start)
        time.sleep(4)


def test_every_counter_rises_when_calls_are_sabotaged(trials: Trials) -> None:
    result = trials.run(LAYOUT, Event("sabotage", "", sabotage))
    broken = [fault for fault in result["faults"] if fault["breaks_promise"]]
    seen = {(fault["counter"], fault["path"], fault["protocol"]) for fault in broken}
    assert not result["kept"]
    assert seen >= {("repeated", "local", "HTTP/1"), ("misdirected", "local", "HTTP/1")}
    assert seen >= {("lost", path, protocol) for path in PATHS for protocol in REQUESTS}
    assert seen >= {("cut", path, protocol) for path in PATHS for protocol in LONG_LIVED}
