"""Commands of operators, run on a store of keys in memory."""

import asyncio
import base64
import json
from typing import Any

import pytest

from proconsul.agent.events import FiredEvent
from proconsul.agent.remote_exec import OUTPUT_BYTES, RemoteExec
from proconsul.cluster.identity import Identity
from proconsul.domain.base import raw_bytes
from proconsul.domain.kv.types import DirEntry, IndexedDirEntries
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from tests.support.services_support import tokens

EVENT = FiredEvent("", "_rexec", "", raw_bytes(b'{"Prefix":"_rexec","Session":"s1"}'))


class Store:
    """Answers `KVS.Get` and takes what `KVS.Apply` locks."""

    def __init__(self, spec: dict[str, Any] | None, *, refuses: str = "") -> None:
        self.keys: dict[str, bytes] = {}
        self.requests: list[bool] = []
        self._spec = spec
        self._refuses = refuses

    async def __call__(self, method: Method, request: Any) -> Any:
        assert request.token == "t"
        if method == methods.KVS_GET:
            assert request.key == "_rexec/s1/job"
            self.requests.append(request.allow_stale)
            if self._spec is None or len(self.requests) == 1:
                return IndexedDirEntries()
            return IndexedDirEntries(
                entries=[DirEntry.of(request.key, json.dumps(self._spec).encode())]
            )
        assert (method, request.op, request.dir_ent.session) == (methods.KVS_APPLY, "lock", "s1")
        if self._refuses and self._refuses in request.dir_ent.key:
            return False
        self.keys[request.dir_ent.key.removeprefix("_rexec/s1/n1/")] = request.dir_ent.value
        return True


async def run(spec: dict[str, Any] | None, **settings: str) -> Store:
    store = Store(spec, **settings)
    async with asyncio.timeout(10):
        await RemoteExec(Identity("n1", "", "dc1", "dc1"), store, tokens(agent="t")).run(EVENT)
    return store


@pytest.mark.parametrize(
    "spec",
    [
        {"Command": "echo one; echo two >&2; exit 3"},
        {"Args": ["sh", "-c", "echo one; echo two >&2; exit 3"]},
        {"Script": base64.b64encode(b"#!/bin/sh\necho one\necho two >&2\nexit 3\n").decode()},
    ],
)
async def test_a_job_is_acknowledged_run_and_reported(spec: dict[str, Any]) -> None:
    store = await run({**spec, "Wait": 2_000_000_000})
    assert store.requests == [True, False], "any server first, then the leader"
    assert store.keys == {"ack": b"", "out/00000": b"one\ntwo\n", "exit": b"3"}


@pytest.mark.ci
async def test_much_output_comes_in_chunks_and_silence_is_a_heartbeat() -> None:
    store = await run(
        {"Command": f"head -c {OUTPUT_BYTES + 1} /dev/zero; sleep 1.2; echo x", "Wait": 100_000_000}
    )
    chunks = [store.keys[key] for key in sorted(store.keys) if key.startswith("out/")]
    assert len(chunks[0]) == OUTPUT_BYTES
    assert chunks[1] == b"\0"
    assert b"" in chunks
    assert chunks[-1] == b"x\n"
    assert store.keys["exit"] == b"0"


async def test_a_command_that_cannot_be_run_exits_with_255() -> None:
    assert (await run({"Args": ["/no/such/program"]})).keys == {"ack": b"", "exit": b"255"}


@pytest.mark.parametrize("spec", [None, {"Wait": "x"}])
async def test_no_job_no_acknowledgement(spec: dict[str, Any] | None) -> None:
    assert (await run(spec)).keys == {}


async def test_a_session_that_is_gone_stops_the_command() -> None:
    assert (await run({"Command": "sleep 60", "Wait": 100_000_000}, refuses="/out/")).keys == {
        "ack": b"", "exit": b"255",
    }  # fmt: skip


async def test_heartbeats_are_bounded() -> None:
    keys = (await run({"Command": "sleep 0.45", "Wait": 1})).keys
    assert 1 <= sum(key.startswith("out/") for key in keys) <= 5
