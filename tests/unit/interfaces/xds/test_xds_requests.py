"""Requests of Envoys, decoded in steps."""

from __future__ import annotations

import time

import pytest
from envoy.service.discovery.v3 import discovery_pb2

from proconsul.interfaces.xds import requests
from proconsul.interfaces.xds.requests import request_steps
from proconsul.interfaces.xds.subscriptions import NAMES_MAX, Request
from proconsul.testing.durations import assert_brief
from proconsul.util.errors import WireError
from proconsul.util.steps import run_to_completion


def message() -> discovery_pb2.DeltaDiscoveryRequest:
    found = discovery_pb2.DeltaDiscoveryRequest(
        type_url="t",
        resource_names_subscribe=["a", "b" * 300],
        resource_names_unsubscribe=["c"],
        initial_resource_versions={"v": "1", "w": "2"},
        response_nonce="n",
    )
    found.node.id = "gw"
    found.error_detail.message = "no"
    found.resource_locators_subscribe.add(name="d")
    found.resource_locators_unsubscribe.add(name="e")
    return found


@pytest.mark.parametrize("piece_bytes", [1, 20, 8192])
def test_a_message_means_the_same_however_it_is_cut(
    piece_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requests, "PIECE_BYTES", piece_bytes)
    assert run_to_completion(request_steps(message().SerializeToString())) == (
        "gw",
        Request("t", ("a", "b" * 300, "d"), ("c", "e"), {"v": "1", "w": "2"}, "n", "no"),
    )


def test_no_step_takes_long_whatever_anybody_sends() -> None:
    """In one call these versions take half a second, and twice as many three seconds."""
    versions = {str(number): "" for number in range(NAMES_MAX)}
    large = discovery_pb2.DeltaDiscoveryRequest(initial_resource_versions=versions)
    data = large.SerializeToString()

    def longest_step() -> float:
        longest_s, began = 0.0, time.thread_time()
        for _ in request_steps(data):
            longest_s = max(longest_s, time.thread_time() - began)
            began = time.thread_time()
        return longest_s

    assert_brief(longest_step, 0.03)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (message().SerializeToString()[:-1], "malformed|truncated"),
        (b"\x0a", "truncated"),
        (b"\x0f", "unknown kind of field"),
        (b"\x0a" + b"\xff" * 10, "number too long"),
        (b"\x0a\xff\xff\xff\x7f", "a field of 268435455 bytes"),
        (b"\x1a\x01a" * (NAMES_MAX + 1), f"more than {NAMES_MAX} names"),
    ],
)
def test_what_is_refused(data: bytes, text: str) -> None:
    with pytest.raises(WireError, match=text):
        run_to_completion(request_steps(data))
