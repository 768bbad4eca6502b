"""What the write of one rule for a site costs beside many others. Work is counted in calls."""

import sys
from collections import Counter
from collections.abc import Callable
from types import FrameType

import pytest

from proconsul.domain.federation import states
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.server.writes.access_journal import pages
from tests.unit.mesh.intentions.test_called_sites import primary
from tests.unit.mesh.intentions.test_holding_denials import put
from tests.unit.mesh.intentions.test_intention_entries import Server, entry

SIZES = (3, 60)


def calls_of(write: Callable[[], object]) -> Counter[str]:
    """Counts calls by function. The scheduler's depend on the real time."""
    calls = Counter[str]()

    def note(frame: FrameType, event: str, _argument: object) -> None:
        module = frame.f_globals.get("__name__", "")
        if event == "call" and module.startswith("proconsul.") and ".runtime." not in module:
            calls[frame.f_code.co_qualname] += 1

    sys.setprofile(note)
    try:
        write()
    finally:
        sys.setprofile(None)
    return calls


def primary_with_successor() -> Server:
    """Such a primary also keeps a journal of the access that it takes away."""
    server = primary()
    state = states.FederationState("dc2")
    request = states.FederationStateRequest(op=states.FEDERATION_UPSERT, state=state)
    server.commit(MessageType.FEDERATION_STATE, request)
    return server


def beside_sources(count: int) -> Server:
    server = primary_with_successor()
    names = (f"s{number}" for number in range(count))
    server.write(entry(*({"Name": name, "Datacenter": "dc2", "Action": "allow"} for name in names)))
    return server


def cost_beside_destinations(count: int, destination: str, action: str) -> int:
    server = primary_with_successor()
    for number in range(count):
        put(server, f"dc:dc2/s{number}", f"d{number}")
    put(server, "dc:dc2/first", destination, action)
    return calls_of(lambda: put(server, "dc:dc2/web", destination, action)).total()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("destination", "action"), [("db", "allow"), ("db", "deny"), ("*", "deny")]
)
def test_a_rule_costs_the_same_beside_many_other_destinations(
    destination: str, action: str
) -> None:
    few, many = (cost_beside_destinations(count, destination, action) for count in SIZES)
    assert many <= few


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_a_rule_converts_and_checks_no_other_source_of_its_destination(action: str) -> None:
    def count(sources: int) -> tuple[int, int]:
        server = beside_sources(sources)
        calls = calls_of(lambda: put(server, "dc:dc2/web", "db", action))
        return calls["intention_of"], calls["_is_used"]

    few, many = map(count, SIZES)
    assert min(few) > 0
    assert many == few


def test_the_journal_has_the_one_source_that_was_deleted_among_many() -> None:
    server = beside_sources(10)
    put(server, "dc:dc2/s4", "db", op=ixn.DELETE)
    changes = [row for page in pages(server.store) for row in page.changes]
    assert [(row.key.source, row.key.datacenter, row.is_deletion) for row in changes] == [
        ("s4", "dc2", True)
    ]
