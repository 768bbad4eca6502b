"""User events: whom they are meant for, how they travel, what an agent remembers."""

import itertools
from typing import NamedTuple

import pytest

from proconsul.agent.events import (
    EVENTS_MAX,
    REMOTE_EXEC,
    WAITING_MAX,
    FiredEvent,
    UserEvents,
    check_event,
    decode_event,
    encode_event,
)
from proconsul.domain.base import raw_bytes
from proconsul.domain.errors import DomainError
from proconsul.gossip.core.serf import UserEvent as GossipEvent
from proconsul.runtime.scheduler import running_scheduler
from proconsul.util.errors import WireError
from tests.support.waiting import until

ID = "b54fe110-7af5-cafc-d1fb-afc8ba432b1c"
# Go's layout: fields by name, without empty ones; long text as str8, the payload as binary.
GOLDEN = (
    b"\x85\xa2ID\xd9\x24" + ID.encode() + b"\xa1n\xa6deploy\xa2nf\xa2^n\xa1p\xc4\x031.2\xa1v\x01"
)


class Service(NamedTuple):
    service: str
    tags: list[str] | None = None


def gossiped(event: FiredEvent, ltime: int = 1) -> GossipEvent:
    return GossipEvent(ltime, f"consul:event:{event.name}", encode_event(event), False)


def event(name: str = "deploy", **filters: str) -> FiredEvent:
    return FiredEvent(ID, name, version=1, **filters)


def test_the_encoding_is_consuls() -> None:
    made = FiredEvent(ID, "deploy", "^n", raw_bytes(b"1.2"), version=1)
    assert encode_event(made) == GOLDEN
    assert decode_event(GOLDEN) == made
    assert decode_event(GOLDEN).payload == b"1.2"


def test_the_index_is_the_ids_halves_xored() -> None:
    assert event().index == 0xB54FE1107AF5CAFC ^ 0xD1FBAFC8BA432B1C


@pytest.mark.parametrize(
    ("filters", "meant"),
    [
        ({}, True),
        ({"node_filter": "^n1$"}, True),
        ({"node_filter": "^n2"}, False),
        ({"service_filter": "we"}, True),
        ({"service_filter": "web", "tag_filter": "^v1"}, True),
        ({"service_filter": "web", "tag_filter": "v2"}, False),
        ({"service_filter": "none"}, False),
        ({"node_filter": "n1", "service_filter": "(web|api)"}, True),
        ({"node_filter": "("}, False),
    ],
)
async def test_filters_choose_agents(filters: dict[str, str], meant: bool) -> None:
    services = [Service("db"), Service("web", ["v1", "x"])]
    events = UserEvents("n1", lambda: services, None)
    changed = events.changed()
    events.receive(gossiped(event(**filters)))
    await until(lambda: not events._waiting)
    assert bool(events.recent()) is changed.is_set() is meant


async def test_filters_are_applied_in_steps_and_events_keep_their_order() -> None:
    running_scheduler().clock = itertools.count().__next__  # each step uses up its slice
    events = UserEvents("n1", list, None)
    for ltime in range(20):
        events.receive(gossiped(event(node_filter="" if ltime % 2 else "(.?){120}$"), ltime))
    await until(lambda: len(events.recent()) == 20)
    assert [heard.ltime for heard in events.recent()] == list(range(20))
    for _ in range(2 * WAITING_MAX):
        events.receive(gossiped(event(node_filter="n")))
    assert len(events._waiting) == WAITING_MAX


def test_only_users_events_are_kept_and_only_the_last() -> None:
    events = UserEvents("n1", list, None)
    events.receive(GossipEvent(1, "consul:new-leader", b"s1", False))
    events.receive(GossipEvent(1, "consul:event:x", b"\xc1", False))
    assert not events.recent()
    for ltime in range(EVENTS_MAX + 3):
        events.receive(gossiped(event(), ltime))
    assert [heard.ltime for heard in events.recent()] == list(range(3, EVENTS_MAX + 3))


def test_commands_are_run_or_ignored_but_never_listed() -> None:
    run: list[FiredEvent] = []
    for remote_exec in (run.append, None):
        events = UserEvents("n1", list, remote_exec)
        events.receive(gossiped(event(REMOTE_EXEC)))
        assert not events.recent()
    assert [item.name for item in run] == [REMOTE_EXEC]


@pytest.mark.parametrize("wrong", ["", "x" * 36, ID[:-1], ID + "0", ID.replace("b", "z")])
def test_an_event_without_a_proper_id_is_malformed(wrong: str) -> None:
    with pytest.raises(WireError):
        decode_event(encode_event(FiredEvent(wrong, "n", version=1)))


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        (event(""), "User event missing name"),
        (event(tag_filter="a"), "Cannot provide tag filter without service filter"),
        (
            event(node_filter="("),
            "Invalid node filter: error parsing regexp: missing closing ): `(`",
        ),
        (event(service_filter="*"), "Invalid service filter: error parsing regexp: missing"),
    ],
)
def test_invalid_events_are_refused(wrong: FiredEvent, text: str) -> None:
    with pytest.raises(DomainError) as caught:
        check_event(wrong)
    assert str(caught.value).startswith(text)
