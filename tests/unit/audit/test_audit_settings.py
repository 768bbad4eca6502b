"""The `audit` block is read as Consul Enterprise documents it."""

import json
from pathlib import Path

import pytest

from proconsul.config.errors import SettingError
from proconsul.config.load import Loaded, load_config
from proconsul.host.texts import agent_unit
from proconsul.settings.telemetry import AuditSink

SINK = {
    "type": "file", "format": "json", "path": "logs/a.json", "delivery_guarantee": "best-effort",
    "mode": "0640", "rotate_duration": "2h", "rotate_max_files": 7, "rotate_bytes": 4096,
}  # fmt: skip
HCL = " ".join(f"{key} = {json.dumps(value)}" for key, value in SINK.items())


def load(*argv: str) -> Loaded:
    return load_config(("-data-dir", "/nonexistent/d", "-bind", "127.0.0.1", *argv))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.hcl", f'audit {{ enabled = true sink "A.b c" {{ {HCL} }} sink "x" {{ path = "x" }} }}'),
        (
            "a.json",
            json.dumps({"audit": {"enabled": True, "sink": {"A.b c": SINK, "x": {"path": "x"}}}}),
        ),
        (
            "a.json",
            json.dumps(
                {"audit": [{"enabled": True, "sink": [{"A.b c": [SINK]}, {"x": [{"path": "x"}]}]}]}
            ),
        ),
    ],
    ids=["HCL", "JSON", "HCL converted to JSON"],
)
def test_several_sinks_are_read(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    assert load("-config-dir", str(tmp_path)).config.audit.sinks == (
        AuditSink("A.b c", "logs/a.json", 0o640, 4096, 7200, 7),
        AuditSink("x", "x", 0o600, 0, 86400, 0),
    )


@pytest.mark.parametrize(
    ("sinks", "error"),
    [
        ("", "needs a sink"),
        ('sink "a" {}', "must name a file"),
        ('sink "a" { path = "logs/" }', "must name a file"),
        ('sink "a" { path = "a" type = "syslog" }', '"syslog" does not exist'),
        ('sink "a" { path = "a" delivery_guarantee = "enforced" }', "best-effort"),
        ('sink "a" { path = "a" mode = "0400" }', "octal"),
        ('sink "a" { path = "a" rotate_bytes = -1 }', "at least 0"),
        ('sink "a" { path = "a" } sink "b" { path = "./a" }', "same path"),
        ('sink "a" { path = "a" } sink "b" { path = "b" rotate_byte = 1 }', "rotate_bytes"),
        ('sink = [{ a = { path = "a" rotate_byte = 1 } }]', "rotate_bytes"),
    ],
)
def test_a_wrong_sink_is_refused(sinks: str, error: str) -> None:
    with pytest.raises(SettingError, match=error):
        load("-hcl", f"audit {{ enabled = true {sinks} }}")


def test_a_sink_without_enabled_causes_a_warning() -> None:
    assert "audit.enabled" in str(load("-hcl", 'audit { sink "a" { path = "a" } }').warnings)


def test_the_unit_may_write_to_the_path_of_the_guide() -> None:
    page = (Path(__file__).parents[3] / "docs/how-to/people.md").read_text()
    (sink,) = load("-hcl", page.split("```hcl")[1].split("```")[0]).config.audit.sinks
    directory = Path(sink.path).parent.relative_to("/var/log")
    assert f"\nLogsDirectory={directory}\n" in agent_unit("/usr/bin/proconsul")
