"""`debug`: what is refused, and what is in its archive."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.agent import debug
from proconsul.client import ApiCall, ApiResponse, Client
from proconsul.util.command_errors import CommandError


class Agent(Client):
    """Answers what `debug` asks."""

    def __init__(self, *, profiles: bool = False, acls: bool = False) -> None:
        self.profiles = profiles
        self.acls = acls

    def send(self, call: ApiCall[Any], *, into: Any = None) -> ApiResponse[Any]:
        config = {"EnableDebug": self.profiles, "ACLsEnabled": self.acls}
        about = {"Config": {"Version": "1.8.7"}, "DebugConfig": config}
        body = json.dumps(about if call.path == "/v1/agent/self" else None)
        return ApiResponse(call, 200, {}, body.encode())

    def lines(self, call: ApiCall[Any]) -> Iterator[str]:
        assert (call.path, call.query) == ("/v1/agent/monitor", {"loglevel": "TRACE"})
        yield "a line of the log"


def capture(agent: Agent, path: Path, **given: Any) -> debug._Capture:
    settings = {
        "interval": 5.0, "duration": 10.0, "output": str(path / "kept"), "capture": [],
        "archive": True, "since": 0.0, **given,
    }  # fmt: skip
    parsed = type("Parsed", (), {"__getitem__": lambda _self, name: settings[name]})()
    return debug._Capture(agent, parsed)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"duration": 9.0}, "duration must be longer than 10s"),
        ({"interval": 4.0}, "interval must be longer than 10s"),
        ({"interval": 20.0}, r"duration \(10s\) must be longer than interval \(20s\)"),
        ({"capture": ["x"]}, "target not found: x"),
    ],
)
def test_refused(tmp_path: Path, given: dict[str, Any], text: str) -> None:
    with pytest.raises(CommandError, match=text):
        capture(Agent(), tmp_path, **given).prepare()
    assert not list(tmp_path.iterdir())


def test_with_acls_profiles_need_no_enable_debug(tmp_path: Path) -> None:
    """Consul #22552"""
    run = capture(Agent(acls=True), tmp_path)
    run.prepare()
    assert "pprof" in run._targets


def test_nothing_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / "kept").mkdir()
    with pytest.raises(CommandError, match="output directory already exists"):
        capture(Agent(), tmp_path).prepare()


@pytest.mark.parametrize("profiles", [True, False])
def test_the_archive_has_all_of_it(
    tmp_path: Path,
    profiles: bool,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Consul #10279, #10804, #12359, #17596."""
    first = capture(Agent(profiles=profiles), tmp_path)
    version = first.prepare()
    first._interval_s = first._duration_s = 0.3
    assert first.run(version) == 0
    assert [path.name for path in tmp_path.iterdir()] == ["kept.tar.gz"]
    with tarfile.open(tmp_path / "kept.tar.gz") as packed:
        names = {Path(name).name for name in packed.getnames()}
        assert ("kept/profile.prof" in packed.getnames()) is profiles
        index = json.load(packed.extractfile("kept/index.json"))  # type: ignore[arg-type]
    wanted = {"host.json", "ports.json", "agent.json", "members.json", "metrics.json"}
    traces = {"heap.prof", "goroutine.prof", "profile.prof", "trace.out"}
    assert names >= wanted
    assert bool(names & traces) is profiles
    assert index["Targets"] == [t for t in debug.TARGETS if profiles or t != "pprof"]
    output = capsys.readouterr()
    assert ("Unable to capture pprof" in output.err) is not profiles
    assert output.out.endswith("kept.tar.gz\n")
