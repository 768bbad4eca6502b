"""JSON bodies as Go's decoder takes them."""

import pytest

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.golang.parse import GoDecodeError, parse_json
from proconsul.domain.operator.types import AutopilotConfig


def test_invalid_utf8_is_replaced_as_go_does() -> None:
    assert parse_json(b'{"Name": "a\xff"}') == {"Name": "a\ufffd"}
    assert parse_json(rb'[{"\ud800": "a\udfff\ud83d\ude00"}]') == [{"\ufffd": "a\ufffd\U0001f600"}]


@pytest.mark.parametrize(("body", "error"), [(b"", "EOF"), (b'{"a"', "unexpected EOF")])
def test_errors_are_go_s(body: bytes, error: str) -> None:
    with pytest.raises(GoDecodeError, match=error):
        parse_json(body)


@pytest.mark.parametrize("number", [-1, 1.5, 1 << 64])
def test_unsigned_fields_take_what_go_takes(number: float) -> None:
    with pytest.raises(GoDecodeError, match=rf"unmarshal number {number} into .* of type uint64"):
        decode_struct({"MaxTrailingLogs": number}, AutopilotConfig, "AutopilotConfiguration.")
    read = decode_struct({"MaxTrailingLogs": None}, AutopilotConfig, "")
    assert read.max_trailing_logs == 0


def test_json_is_not_nested_more_deeply_than_the_log_can_take() -> None:
    assert parse_json(b"[" * 32 + b"]" * 32)
    for levels in (33, 900):
        for filler in (b"", b'"\xff"'):
            with pytest.raises(GoDecodeError, match="exceeded max depth"):
                parse_json(b'{"a":' * levels + b"[" + filler + b"]" + b"}" * levels)
