"""A differential fuzzer: raw requests and HTTP checks have the same effect as with real Consul.

`tests/current` runs the same tests with another fixture `consul`.

    FUZZ_SECONDS   of both tests together, with random seeds; without it, the seeds are fixed
    FUZZ_SEED      the first seed, to repeat a failure
"""

import base64
import json
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.interop.agent_support import (
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    ready,
    until,
)
from tests.interop.check_targets import Case, Targets
from tests.interop.raw_requests import RawRequest, generate, has_no_length, send
from tests.support.certs import TestAuthority

_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0")) / 2
pytestmark = [*needs_consul, pytest.mark.timeout(300 + _SECONDS), pytest.mark.nightly]

type Pair = dict[str, AgentProcess]
UNCHANGED = ([("a", 0, b"old")], [])
_REDIRECTS = {301, 307}
"""Consul has the first or the second, depending on its age. We have 307 for writes."""
_MALFORMED = {0, 400, 417, 501, 505}
"""Either fault of a request may be found first. In HTTP/2, Go resets the stream instead of responding."""


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return THEIRS


@pytest.fixture(scope="module")
def pair(consul: tuple[str, ...], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with closing(Agents(path := tmp_path_factory.mktemp("fuzzer"))) as agents:
        files = TestAuthority(path).issue("agent", ["localhost"])
        config = {"cert_file": files.certificate, "key_file": files.key, "log_level": "error"}
        for name, command in (("ours", OURS), ("real", consul)):
            agents.make(
                command, name, ports={"dns": -1, "grpc": -1, "https": 8501}, **config
            ).start("-dev")
        yield {agent.name: ready(agent) for agent in agents.all}
        assert "Traceback" not in agents.all[0].log()


def _seeds(count: int) -> Iterator[int]:
    deadline = time.monotonic() + _SECONDS
    seed = first = int(os.environ.get("FUZZ_SEED") or (time.time_ns() % 10**9 if _SECONDS else 1))
    while time.monotonic() < deadline if _SECONDS else seed < first + count:
        yield seed
        seed += 1


def _reset(agent: AgentProcess) -> None:
    """It uses no transaction, in which Consul 2.0.4 refuses to delete the tree of the empty prefix."""
    assert agent.request("DELETE", "/v1/kv/?recurse")[0] == 200
    agent.put("/v1/kv/a", b"old")


def _effect(agent: AgentProcess, request: RawRequest) -> tuple[int, Any]:
    """Returns the status and the stored state, and then restores the state."""
    status = send(agent.address, request, reuse=agent.ours)
    rows = json.loads(agent.request("GET", "/v1/kv/?recurse")[2] or "[]")
    keys = [(row["Key"], row["Flags"], base64.b64decode(row["Value"] or "")) for row in rows]
    services = [(row["Tags"], row["Port"]) for row in agent.get("/v1/agent/services").values()]
    if keys != UNCHANGED[0]:
        _reset(agent)
    if services:
        agent.put("/v1/agent/service/deregister/web")
    return status, (keys, services)


def _compare(request: RawRequest, pair: Pair) -> str:
    """Returns the rule that held. divergence.md has those with another effect than in Consul."""
    status, state = _effect(pair["ours"], request)
    is_refused = status // 100 != 2 and state == UNCHANGED
    if request.is_broken or has_no_length(request):
        assert is_refused
        return "incomplete body"  # Consul stores an empty value for some, and hangs on others
    real = _effect(pair["real"], request)
    if (status, state) == real:
        return f"equal {status}"
    if {status, real[0]} == _REDIRECTS and state == real[1]:
        return "a redirect"
    if is_refused and real[1] == UNCHANGED and {status, real[0]} <= _MALFORMED:
        return "malformed for both"
    path, _, query = request.target.partition(b"?")
    refusals = {
        "too large without a length": len(request.body) > 512 << 10 and status == 413,
        "space in a path of HTTP/2": b" " in path and status == 400,
        "URL as a path of HTTP/2": request.version == b"HTTP/2"
        and not path.startswith(b"/")
        and status == 400,
        "semicolon, as since Go 1.17": b";" in query and pair["real"].command == THEIRS,
        "HEAD with a body, as since Go 1.20": request.method == b"HEAD"
        and pair["real"].command == THEIRS,
    }
    if is_refused and any(refusals.values()):
        return next(rule for rule, applies in refusals.items() if applies)
    if (
        real[0] in _REDIRECTS
        and re.search(rb"/kv/.*(//|\.\.)", path)
        and state[0].count(UNCHANGED[0][0])
    ):
        return "// or .. in a key"
    if request.method == b"DELETE" and re.search(rb"%(0.|C2)", path) and state == UNCHANGED:
        return "deletion of an unprintable name"
    raise AssertionError(f"ours {status} {state!r:.150}, real {real!r:.150}")


def test_raw_requests_get_the_same_status_and_store_the_same(pair: Pair) -> None:
    rules = Counter[str]()
    failures = []
    for agent in pair.values():
        _reset(agent)
    for seed in _seeds(1000):
        request = generate(Random(seed))
        try:
            rules[_compare(request, pair)] += 1
        except OSError as error:
            error.add_note(f"seed {seed}")
            raise
        except AssertionError as error:
            failures.append(f"seed {seed}: {error!s:.300}: {_short(request.encode())}")
    print(rules.total(), "requests:", dict(rules))
    assert not failures, "\n".join(failures[:100])
    assert rules["equal 200"] > rules.total() / 4


def _short(value: object) -> str:
    return re.sub(r"(.{1,4})\1{20,}", r"\1...", repr(value)[:40_000])[:500]


def _results(agent: AgentProcess, cases: dict[int, Case]) -> dict[int, tuple[str, str, set[str]]]:
    """Returns the status, the output after the URL, and the requests of each check."""

    def finished() -> Any:
        rows = agent.get("/v1/agent/checks")
        return all(row["Output"] for row in rows.values()) and rows

    rows = until(finished)
    results = {}
    agent.put("/v1/agent/service/deregister/checked")
    for seed, case in cases.items():
        response = re.search(r": (\d{3}\b.*? ?Output: .*)", rows[str(seed)]["Output"], re.DOTALL)
        output = " ".join(response[1].split()) if response else "error"
        if output.startswith("301"):  # it lacks Location, which was an error before Go 1.19
            output = "error"
        results[seed] = rows[str(seed)]["Status"], output, set(case.requests[agent.name])
    return results


def test_checks_send_the_same_and_get_the_same_status(pair: Pair, tmp_path: Path) -> None:
    statuses = Counter[str]()
    failures = []
    seeds = _seeds(300)
    with Targets(TestAuthority(tmp_path).issue("target", ["localhost"])).running() as targets:
        while cases := {seed: targets.generate(seed) for seed in islice(seeds, 50)}:
            timing = {"Interval": "1s", "Timeout": "60s"}
            checks = [case.check | timing | {"CheckID": str(seed)} for seed, case in cases.items()]
            service = json.dumps({"Name": "checked", "Checks": checks})
            results = []
            for side, agent in pair.items():
                agent.put("/v1/agent/service/register", service.replace("SIDE", side))
                results.append(_results(agent, cases))
            for seed, case in cases.items():
                ours, real = (result[seed] for result in results)
                statuses[ours[0]] += 1
                if differences := [
                    both for both in zip(ours, real, strict=True) if both[0] != both[1]
                ]:
                    failures.append(f"seed {seed}: {differences!r:.900} {_short(case)}")
    print(statuses.total(), "checks:", dict(statuses))
    assert not failures, "\n".join(failures[:100])
    assert statuses["passing"] > statuses.total() / 4
