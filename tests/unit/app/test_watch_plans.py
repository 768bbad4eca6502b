"""The watches of an agent's configuration: which handlers there are, and what is refused."""

import asyncio
import base64
import json
from pathlib import Path
from typing import Any

import pytest

from proconsul.app.watches import ConfiguredWatch, HttpHandler, Watches, _convert_long, parse_plans
from proconsul.domain.api.watches import WatchError, parse_watch
from proconsul.domain.golang.json import to_json
from proconsul.domain.kv.types import DirEntry, IndexedDirEntries
from proconsul.interfaces.http.routes import build_api
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from tests.support.configs import runtime_config

KEY = {"type": "key", "key": "a"}


def parsed(**params: Any) -> ConfiguredWatch:
    (plan,) = parse_plans([{**KEY, **params}], has_http=True)
    return plan


def test_commands(caplog: pytest.LogCaptureFixture) -> None:
    assert parsed(args=["a", "b"]).handler == ("a", "b")
    assert parsed(args="a").handler == ("a",)
    assert not caplog.text
    handler = parsed(handler="a b").handler
    assert isinstance(handler, tuple)
    assert handler[1:] == ("-c", "a b")
    assert "The 'handler' field in watches has been deprecated" in caplog.text


def test_urls() -> None:
    config = {
        "path": "http://x/y",
        "timeout": "3s",
        "header": {"A": ["b"]},
        "tls_skip_verify": True,
    }
    for given in (config, [config]):
        plan = parsed(handler_type="http", http_handler_config=given)
        assert plan.handler == HttpHandler("http://x/y", "POST", 3.0, {"A": ["b"]}, True)


@pytest.mark.parametrize(
    ("params", "text"),
    [
        ({}, "Must define a watch handler"),
        ({"args": ["a"], "handler": "b"}, "Only one watch handler allowed"),
        ({"args": [1]}, "Watch args must be a list of strings"),
        ({"handler": 1}, "Watch handler must be a string"),
        ({"handler_type": "smoke"}, "Handler type 'smoke' not recognized"),
        ({"type": "connect_roots"}, "Watch type connect_roots is not allowed in agent config"),
        ({"type": "x", "args": ["a"]}, "Failed to parse watch: Unsupported watch type: x"),
        ({"handler_type": "http", "http_handler_config": {}}, "Requires 'path' to be set"),
        (
            {"handler_type": "http", "http_handler_config": {"path": "p", "timeout": "x"}},
            "Failed to parse timeout",
        ),
    ],
)
def test_refused(params: dict[str, Any], text: str) -> None:
    with pytest.raises(WatchError, match=text):
        parsed(**params)


class Agent:
    """One key, which changes once."""

    def __init__(self) -> None:
        self.metrics = Metrics()
        self.values = [b"one", b"two"]
        self.requests: list[str] = []

    def try_rpc(self, _method: Method, _request: Any) -> None:
        return None

    async def rpc(self, method: Method, request: Any) -> Any:
        assert (method, request.key, request.token) == (methods.KVS_GET, "a", "t")
        if request.min_query_index == 2:
            await asyncio.Event().wait()
        index = request.min_query_index + 1
        entry = DirEntry.of("a", self.values[index - 1])
        return IndexedDirEntries(entries=[entry], index=index, known_leader=True)


async def test_the_agent_is_queried_within_the_process(tmp_path: Path) -> None:
    reported = tmp_path / "told"
    script = f"cat >> {reported}; echo $CONSUL_INDEX >> {reported}"
    api = build_api(Agent(), runtime_config())  # type: ignore[arg-type]
    async with TaskScope("test") as scope:
        watches = Watches(api, scope)
        watches.run([parsed(args=["sh", "-c", script], token="t")])
        async with asyncio.timeout(20):
            while not (reported.exists() and reported.read_text().endswith("2\n")):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        watches.run([])
    lines = reported.read_text().splitlines()
    values = [base64.b64decode(json.loads(line)["Value"]) for line in lines[::2]]
    assert (values, lines[1::2]) == ([b"one", b"two"], ["1", "2"])


async def test_a_reload_runs_no_handler_again_for_what_it_knows(tmp_path: Path) -> None:
    reported = tmp_path / "told"
    other = tmp_path / "other"
    api = build_api(Agent(), runtime_config())  # type: ignore[arg-type]

    def plan(file: Path) -> ConfiguredWatch:
        return parsed(args=["sh", "-c", f"echo $CONSUL_INDEX >> {file}"], token="t")

    def has_all(file: Path) -> bool:
        return file.exists() and file.read_text() == "1\n2\n"

    async def written(file: Path) -> None:
        async with asyncio.timeout(20):
            while not has_all(file):  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    async with TaskScope("test") as scope:
        watches = Watches(api, scope)
        watches.run([plan(reported)])
        await written(reported)
        watches.run([plan(reported), plan(other)])  # as parsed anew at a reload
        await written(other)
        assert len(scope) == 2
    assert reported.read_text() == "1\n2\n"


@pytest.mark.parametrize("url", ["http://[::1:1/", "http://127.0.0.1:99999/", "nonsense"])
async def test_a_url_that_is_none_does_not_stop_the_watch(
    url: str, caplog: pytest.LogCaptureFixture
) -> None:
    api = build_api(Agent(), runtime_config())  # type: ignore[arg-type]
    plan = parsed(handler_type="http", http_handler_config={"path": url}, token="t")
    async with TaskScope("test") as scope:
        Watches(api, scope).run([plan])
        async with asyncio.timeout(20):
            while len(caplog.records) < 2:  # noqa: ASYNC110 - one for each change
                await asyncio.sleep(0.01)
        assert scope.restarts.total() == 0
    assert all("Failed to invoke http watch handler" in text for text in caplog.messages)


def test_they_need_http() -> None:
    with pytest.raises(WatchError, match="watch plans require an HTTP or HTTPS endpoint"):
        parse_plans([{**KEY, "args": ["a"]}], has_http=False)
    assert parse_plans([], has_http=False) == []


@pytest.mark.parametrize("size", [1, 7, 100, 10_000])
@pytest.mark.parametrize("count", [0, 1, 30])
def test_a_long_list_is_converted_like_a_short_one(size: int, count: int) -> None:
    watch = parse_watch({"type": "keyprefix", "prefix": "a"})
    indexes = {"CreateIndex": 1, "ModifyIndex": 2, "LockIndex": 0, "Flags": (1 << 64) - 1}
    rows = [{"Key": f'a"}},{{<{number}', "Value": None, **indexes} for number in range(count)]
    body = to_json(rows)
    chunks = [body[at : at + size] for at in range(0, len(body), size)]
    assert _convert_long(watch, chunks)[0] == to_json(watch.form(rows)) + b"\n"
