"""Configuration files in HCL are read as Consul reads them."""

from typing import Any

import pytest

from proconsul.config.errors import SettingError
from proconsul.config.sources import parse_object, parse_text


def read(text: str) -> dict[str, Any]:
    return parse_text(text, "hcl", "a.hcl").tree


@pytest.mark.parametrize(
    "text",
    [
        '{"datacenter": "x", "retry_join": ["a", "b"], "ports": {"http": 1}}',
        '{"datacenter": "x", "retry_join": ["a", "b",], "ports": {"http": 1,},\n}',
        'datacenter = "x", retry_join = ["a", "b",], ports { http = 1, },',
        '"datacenter" = "x"\nretry_join = ["a"]\nretry_join = ["b"]\nports = { http = 1 }',
        '# a\n// b\n/* c */ datacenter = "x" retry_join = ["a", # d\n "b"] ports { http = 0x1 }',
    ],
)
def test_one_configuration_may_be_written_in_many_ways(text: str) -> None:
    assert read(text) == {"datacenter": "x", "retry_join": ["a", "b"], "ports": {"http": 1}}


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        (r'"a\tb\u00e4\"\\"', 'a\tb\u00e4"\\'),
        ('"{\\"a\\": [1,]}"', '{"a": [1,]}'),
        ("<<EOF\n  one\n two\nEOF\n", "  one\n two\n"),
        ("<<-EOF\n    one\n      two\n    EOF\n", "one\n  two\n"),
    ],
)
def test_strings_mean_what_they_mean_in_consul(written: str, meant: str) -> None:
    assert read(f"node_meta {{ k = {written} }}") == {"node_meta": {"k": meant}}


def test_blocks_may_be_repeated_and_labelled() -> None:
    text = 'service { name = "a" } service { name = "b" } audit { sink "x" { type = "file" } }'
    assert parse_object(text, "hcl", "a.hcl") == {
        "service": [{"name": "a"}, {"name": "b"}],
        "audit": {"sink": {"x": {"type": "file"}}},
    }


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("server = true\nports {\n  http = = 1\n}", "At 3:10: "),
        ('server = true\nretry_join = ["a" "b"]', "At 2:19: "),
        ('server = true\nnode_name = "a\ndatacenter = "b"', "At 2:15: literal not terminated"),
        ('{\n "server": true\n "a": 1}', "line 3 column 2"),
    ],
)
def test_errors_name_line_and_column(text: str, place: str) -> None:
    with pytest.raises(SettingError, match="failed to parse") as caught:
        read(text)
    assert place in str(caught.value)
