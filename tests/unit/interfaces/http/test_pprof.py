"""Profiles of a running agent, read by the definition of google/pprof's `profile.proto`."""

import asyncio
import gc
import gzip
import time
from collections import Counter
from collections.abc import Iterable
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from tests.support.http_requests import get, make, send_request

FIELDS = {
    "ValueType": "type=1 unit=2",
    "Line": "function_id=1 line=2",
    "Function": "id=1 name=2 system_name=3 filename=4 start_line=5",
    "Sample": "location_id=1* value=2*",
    "Location": "id=1 mapping_id=2 address=3 line=4*Line",
    "Profile": "sample_type=1*ValueType sample=2*Sample location=4*Location function=5*Function "
    "string_table=6*string time_nanos=9 duration_nanos=10 period_type=11:ValueType period=12",
}


def _profile_type() -> Any:
    """The message type, from `FIELDS`: a `*` repeats, and numbers are the default."""
    file = descriptor_pb2.FileDescriptorProto(name="profile.proto", package="p", syntax="proto3")
    for name, fields in FIELDS.items():
        message = file.message_type.add(name=name)
        for field in fields.split():
            key, _, rest = field.partition("=")
            number = rest.rstrip("*:abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
            kind = rest[len(number) :].lstrip("*:")
            first = message.field.add(name=key, number=int(number), label=3 if "*" in rest else 1)
            first.type = {"": first.TYPE_INT64, "string": first.TYPE_STRING}.get(
                kind, first.TYPE_MESSAGE
            )
            if first.type == first.TYPE_MESSAGE:
                first.type_name = f".p.{kind}"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("p.Profile"))


def _read(body: bytes) -> tuple[list[str], dict[tuple[str, ...], list[int]]]:
    """Kinds of values, and the values by stack."""
    profile = _profile_type().FromString(gzip.decompress(body))
    texts = profile.string_table
    assert texts[0] == ""
    names = {function.id: texts[function.name] for function in profile.function}
    places = {location.id: names[location.line[0].function_id] for location in profile.location}

    def stack(ids: Iterable[int]) -> tuple[str, ...]:
        return tuple(places[at] for at in ids)

    samples = {stack(sample.location_id): list(sample.value) for sample in profile.sample}
    return [texts[sample_type.type] for sample_type in profile.sample_type], samples


def _busy_work() -> None:
    """It lasts many periods, because the samples could otherwise fall into step with the loop's polls."""
    end = time.monotonic() + 0.2
    while time.monotonic() < end:
        pass


@pytest.mark.ci
async def test_a_cpu_profile_shows_who_is_busy() -> None:
    api, _ = make(enable_debug=True)
    pending = asyncio.create_task(send_request(api, "GET", "/debug/pprof/profile?seconds=1"))
    while not pending.done():
        _busy_work()
        await asyncio.sleep(0)
    kinds, samples = _read((await pending).body)
    assert kinds == ["samples", "cpu"]
    spent: Counter[str] = Counter()
    for stack, (_, nanoseconds) in samples.items():
        spent[stack[0]] += nanoseconds
    # A busy loop is often looked at when it gives up the interpreter's lock, which is when it polls.
    # uvloop has no frames, so that shows as the function that runs it.
    polling = ".select", ".run_test"
    busiest = next((name for name, _ in spent.most_common() if not name.endswith(polling)), "")
    assert busiest.endswith("._busy_work"), spent


@pytest.mark.ci
def test_memory_is_shown_by_type() -> None:
    gc.unfreeze()  # The profile leaves out frozen objects.
    kinds, samples = _read(get(make(enable_debug=True)[0], "/debug/pprof/heap").body)
    assert kinds == ["inuse_objects", "inuse_space"]
    assert samples["builtins.dict",][0] > 100


async def test_a_coroutine_has_its_true_size_in_the_profile() -> None:
    response = await send_request(make(enable_debug=True)[0], "GET", "/debug/pprof/heap")
    count, size = _read(response.body)[1]["builtins.coroutine",]
    assert 0 < size / count < 10_000


async def test_simultaneous_heap_profiles_share_one_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scans = []

    def objects() -> list[object]:
        scans.append(True)
        return [None] * 1000

    monkeypatch.setattr(gc, "get_objects", objects)
    api, _ = make(enable_debug=True)
    await asyncio.gather(*(send_request(api, "GET", "/debug/pprof/heap") for _ in range(3)))
    assert len(scans) == 1


async def test_tasks_are_shown_with_what_they_wait_for() -> None:
    async def waiting_for_nothing() -> None:
        await asyncio.Event().wait()

    task = asyncio.create_task(waiting_for_nothing(), name="idle")
    await asyncio.sleep(0)
    api, _ = make(enable_debug=True)
    text, profile = [
        await send_request(api, "GET", f"/debug/pprof/goroutine?debug={n}") for n in (1, 0)
    ]
    task.cancel()
    text = text.body
    profile = profile.body
    assert b"\nidle\n\tasyncio.locks.Event.wait " in text
    assert any("waiting_for_nothing" in stack[-1] for stack in _read(profile)[1] if stack)


@pytest.mark.parametrize(
    ("settings", "target", "status"),
    [
        ({}, "heap", 401),
        ({"acl_enabled": True}, "cmdline", 200),
        ({"enable_debug": True}, "nothing", 404),
        ({"enable_debug": True}, "profile?seconds=0", 400),
        ({"enable_debug": True}, "profile?seconds=301", 400),
    ],
)
def test_access_to_profiles_is_restricted(
    settings: dict[str, bool], target: str, status: int
) -> None:
    assert get(make(**settings)[0], f"/debug/pprof/{target}").status == status
