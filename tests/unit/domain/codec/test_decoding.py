"""The prescan of requests, and the decoding of large messages in batches."""

from typing import Any

import pytest

from proconsul.domain.base import decode, encode, raw_bytes
from proconsul.domain.catalog import types as c
from proconsul.domain.codec.decoding import (
    BATCH_BYTES,
    decode_large,
    token_in,
)
from proconsul.domain.kv import txn
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.mesh.config_entries import kinds as ce
from proconsul.domain.mesh.config_entries.kinds import ServiceConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, count_request_values
from proconsul.util.errors import WireError
from proconsul.wire.msgpack_depth import count_values

LARGE = "x" * 2 * BATCH_BYTES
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
            "upsert", "dc1", ce.ServiceRouterConfigEntry(name="a", routes=[ce.ServiceRoute()] * 5000)
        ),
        ConfigEntryRequest("upsert", "dc1", ce.ProxyConfigEntry(config={"a": LARGE})),
    ],
    ids=["lists", "maps", "free-form data", "values", "config entry", "proxy defaults"],
)  # fmt: skip
def test_batches_give_the_same_as_one_call(request_: Any) -> None:
    data = encode(request_)
    assert len(data) > BATCH_BYTES
    found = decode_large(data, type(request_))
    assert encode(found) == encode(decode(data, type(request_))) == data


@pytest.mark.ci
@pytest.mark.parametrize("items", [[{}] * 33_000, [[[]] * 1000] * 600], ids=["structs", "lists"])
def test_requests_that_expand_too_much_are_refused_undecoded(items: list[Any]) -> None:
    with pytest.raises(WireError, match="expands to more than 524288 values"):
        count_values(encode({"Checks": items}))
    wrapped = ConfigEntryRequest("upsert", "dc1", ce.ProxyConfigEntry(config={"a": items}))
    for data in (encode(wrapped), bytes(raw_bytes(encode(items) + encode({})))):
        with pytest.raises(WireError, match="expands to more than 524288 values"):
            count_request_values(data)


@pytest.mark.parametrize("key", [1, 1.5, (1, 2)])
def test_the_prescan_refuses_keys_that_are_not_strings(key: object) -> None:
    with pytest.raises(WireError):
        count_values(encode({"Config": {key: 1}}))


def test_nil_is_the_zero_value_in_a_large_struct() -> None:
    data = encode({"Node": None, "Address": LARGE, "Checks": [None, {"Output": LARGE}, None]})
    assert decode_large(data, c.RegisterRequest) == decode(data, c.RegisterRequest)


@pytest.mark.parametrize("cut", [1, 5000])
def test_incomplete_or_trailing_data_is_refused(cut: int) -> None:
    data = encode({"Checks": [{}] * 80_000})
    for wrong in (data[:-cut], data + b"\x80" * cut):
        with pytest.raises(WireError):
            decode_large(wrong, c.RegisterRequest)


@pytest.mark.parametrize("padding", ["", LARGE], ids=["small", "large"])
def test_small_data_is_not_nested_more_deeply_than_large(padding: str) -> None:
    def request(levels: int) -> bytes:
        nested: Any = 1
        for _ in range(levels - 4):  # the request, its service, the proxy and the settings
            nested = [nested]
        return encode({"Node": padding, "Service": {"Proxy": {"Config": {"a": nested}}}})

    assert count_values(request(48))
    for levels in (49, 900):
        with pytest.raises(WireError, match="value nested too deeply"):
            count_values(request(levels))


@pytest.mark.parametrize("items", [5000, 2_000_000])
def test_the_token_of_a_request_is_found_without_decoding_the_rest(items: int) -> None:
    broken = encode({"Checks": "not a list", "Rest": [None] * items, "Token": "secret"})
    assert token_in(broken) == "secret"
    entry = ConfigEntryRequest("upsert", "dc1", ServiceConfigEntry(name="web"), "secret")
    assert token_in(encode(entry)) == "secret"
    assert token_in(encode({"Token": None})) == token_in(encode({"Other": 1})) == ""
