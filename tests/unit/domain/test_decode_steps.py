"""Large messages of others are decoded in steps, to what `decode` gives."""

from __future__ import annotations

import gc
import time
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.domain import catalog as c
from proconsul.domain import txn
from proconsul.domain.base import decode, encode, raw_bytes
from proconsul.domain.config_entries import kinds as ce
from proconsul.domain.config_entries.kinds import ServiceConfigEntry
from proconsul.domain.config_entries.messages import ConfigEntryRequest
from proconsul.domain.decoding import (
    ITEMS_MAX,
    PIECE_BYTES,
    decode_steps,
    token_in,
    token_in_steps,
)
from proconsul.domain.kv import DirEntry
from proconsul.testing.durations import assert_brief
from proconsul.util.errors import WireError
from proconsul.util.steps import run_to_completion

STEP_CPU_S_MAX = 0.05
"""Many times what a step takes."""
LARGE = "x" * 2 * PIECE_BYTES
CHECK = c.HealthCheck(node="n", output="\udcff is no UTF-8", definition=c.HealthCheckDefinition())


@pytest.mark.parametrize(
    "request_",
    [
        c.RegisterRequest(node="n", checks=[CHECK] * 300, service=c.NodeService(tags=["t"] * 5000)),
        c.RegisterRequest(node_meta={LARGE: "a", "b": LARGE}, checks=[], tagged_addresses={}),
        c.RegisterRequest(
            service=c.NodeService(
                proxy=c.ConnectProxyConfig(config={"a": [{"b": 1.5}] * 2000, "c": {LARGE: [None]}})
            )
        ),
        txn.TxnRequest(
            ops=[txn.TxnOp(kv=txn.TxnKVOp("set", DirEntry(key="a", raw_value=raw_bytes(b"\xff" * n))))
                 for n in (0, 10, 100_000, 5)]
        ),
        ConfigEntryRequest(
            "upsert", "dc1", ce.ServiceRouterConfigEntry(name="a", routes=[ce.ServiceRoute()] * 500)
        ),
        ConfigEntryRequest("upsert", "dc1", ce.ProxyConfigEntry(config={"a": LARGE})),
    ],
    ids=["lists", "maps", "free-form data", "values", "config entry", "proxy defaults"],
)  # fmt: skip
def test_steps_give_the_same(request_: Any) -> None:
    data = encode(request_)
    assert len(data) > PIECE_BYTES
    found = decode_steps(data, type(request_))
    assert encode(found) == encode(decode(data, type(request_))) == data


def test_longer_lists_than_any_request_has_are_refused_undecoded() -> None:
    data = encode({"Checks": [{}] * (ITEMS_MAX + 1)})
    with pytest.raises(WireError, match="a list or map of 8193 items, at most 8192"):
        decode_steps(data, c.RegisterRequest)


def test_free_form_data_has_no_more_lists_than_the_garbage_collector_can_take() -> None:
    settings = {"a": [[[]] * 1000] * 100}
    with pytest.raises(WireError, match="more than 100000 items in all"):
        decode_steps(encode({"Service": {"Proxy": {"Config": settings}}}), c.RegisterRequest)


@pytest.mark.parametrize("cut", [1, 5000])
def test_what_is_incomplete_or_has_more_behind_it_is_refused(cut: int) -> None:
    data = encode({"Checks": [{}] * 8000})
    for wrong in (data[:-cut], data + b"\x80" * cut):
        with pytest.raises(WireError):
            decode_steps(wrong, c.RegisterRequest)


HOSTILE = {
    "structs": {"Checks": [{}] * ITEMS_MAX},
    "lists in structs": {"Checks": [{"Definition": {"Header": {"a": [""] * 1000}}}] * 500},
    "unknown field": {"Nothing": [0] * 1_000_000},
    "free-form data": {"Service": {"Proxy": {"Config": {"a": [[[]] * 1000] * 40}}}},
    "fields": dict.fromkeys(map(str, range(100_000))),
    "tags": {"Service": {"Tags": [""] * 1_000_000}},
}


@pytest.fixture
def _only_new_objects() -> Iterator[None]:
    """As in an agent, what was there before is not looked at by the garbage collector."""
    gc.collect()
    gc.freeze()
    yield
    gc.unfreeze()


@pytest.mark.usefixtures("_only_new_objects")
@pytest.mark.parametrize("name", HOSTILE)
def test_no_step_takes_long(name: str) -> None:
    data = encode(HOSTILE[name])

    def longest_step() -> float:
        steps, longest_s, done = decode_steps(data, c.RegisterRequest), 0.0, False
        while not done:
            started = time.thread_time()
            try:
                done = next(steps, "end") == "end"
            except WireError:  # being refused must not take long either
                done = True
            longest_s = max(longest_s, time.thread_time() - started)
        return longest_s

    assert_brief(longest_step, STEP_CPU_S_MAX)


def test_memory_follows_the_size_of_the_message() -> None:
    data = encode(HOSTILE["structs"])
    tracemalloc.start()
    _ = decode_steps(data, c.RegisterRequest)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 300 * len(data)


@pytest.mark.parametrize("padding", ["", LARGE], ids=["small", "large"])
def test_small_data_is_not_nested_more_deeply_than_large(padding: str) -> None:
    def request(levels: int) -> bytes:
        nested: Any = 1
        for _ in range(levels - 4):  # the request, its service, the proxy and the settings
            nested = [nested]
        return encode({"Node": padding, "Service": {"Proxy": {"Config": {"a": nested}}}})

    assert decode_steps(request(48), c.RegisterRequest).service is not None
    for levels in (49, 900):
        with pytest.raises(WireError, match="value nested too deeply"):
            decode_steps(request(levels), c.RegisterRequest)


def test_a_field_that_is_repeated_without_end_is_refused() -> None:
    data = b"\xdf" + (100_000).to_bytes(4, "big") + b"\xa0\xc0" * 100_000
    with pytest.raises(WireError, match="a struct of 100000 fields"):
        decode_steps(data, c.RegisterRequest)


def test_the_kind_of_a_config_entry_is_not_decoded_if_it_is_a_huge_list() -> None:
    data = bytes(raw_bytes(encode([[]] * 60_000) + encode({})))
    with pytest.raises(WireError, match="a list or map of 60000 items"):
        decode_steps(data, ConfigEntryRequest)


def test_the_output_of_a_check_may_be_longer_than_a_name() -> None:
    text = "x" * 500_000
    request = c.RegisterRequest(check=c.HealthCheck(output=text))
    assert decode_steps(encode(request), c.RegisterRequest) == request
    with pytest.raises(WireError, match="Node: a text of 500000 bytes, at most 65536"):
        decode_steps(encode({"Node": text}), c.RegisterRequest)


def test_the_token_of_a_request_is_found_without_decoding_the_rest() -> None:
    broken = encode({"Checks": "not a list", "Rest": [None] * 5000, "Token": "secret"})
    assert token_in(broken) == run_to_completion(token_in_steps(broken)) == "secret"
    entry = ConfigEntryRequest("upsert", "dc1", ServiceConfigEntry(name="web"), "secret")
    assert token_in(encode(entry)) == "secret"
    assert token_in(encode({"Token": None})) == token_in(encode({"Other": 1})) == ""
