"""Checks by script, in containers and by alias."""

import asyncio
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from proconsul.agent.checks.aliases import AliasChecks, evaluate
from proconsul.agent.checks.docker import DockerHost, parse_host, run_in_container
from proconsul.agent.checks.network import ProbeError
from proconsul.agent.checks.probes import CheckSpec, Probes
from proconsul.agent.checks.scripts import run_script
from proconsul.agent.local_state import LocalState
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import NoServersError
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from tests.support.blocking import run_blocking
from tests.support.services_support import all_permissions, check_spec, tokens


def script(code: str, **fields: Any) -> tuple[str, str]:
    spec = check_spec("s", script_args=[sys.executable, "-c", code], interval_s=1, **fields)
    return run_blocking(Probes().probe(spec))


def test_exit_status_is_health_and_both_outputs_are_kept() -> None:
    code = "import sys; print('out', flush=True); print('err', file=sys.stderr); sys.exit({})"
    for status, health in ((0, c.PASSING), (1, c.WARNING), (2, c.CRITICAL)):
        assert script(code.format(status)) == (health, "out\nerr\n")


def test_only_the_end_of_much_output_is_kept() -> None:
    status, output = script("print('x' * 5000 + 'end', end='')", output_max=10)
    assert status == c.PASSING
    assert output == "Captured 10 of 5003 bytes\n...\nxxxxxxxend"


@pytest.mark.ci
def test_scripts_that_hang_are_killed_with_their_children(tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"
    code = (
        "import subprocess, sys, time\n"
        "child = subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(60)'])\n"
        f"open({str(pid_file)!r}, 'w').write(str(child.pid))\n"
        "print('here', flush=True); time.sleep(60)"
    )
    assert script(code, timeout_s=4.0) == (
        c.CRITICAL,
        "Timed out (4s) running check\n\nhere\n",
    )
    deadline = time.monotonic() + 30
    while _runs(int(pid_file.read_text())):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def _runs(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    except FileNotFoundError:
        return False


async def test_programs_that_do_not_exist_are_named() -> None:
    missing = 'exec: "no-such-program": executable file not found in \\$PATH'
    with pytest.raises(ProbeError, match=missing):
        await run_script(["no-such-program"], 1, 10)
    with pytest.raises(ProbeError, match="fork/exec /no/such: no such file or directory"):
        await run_script(["/no/such"], 1, 10)


# --- Docker


class Engine:
    """Docker's engine, as far as checks need it, on a Unix socket."""

    def __init__(self, responses: dict[str, tuple[int, Any]]) -> None:
        self.responses = responses
        self.requests: list[tuple[str, Any]] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        size = int(head.lower().partition("content-length: ")[2].partition("\r")[0] or 0)
        body = await reader.readexactly(size)
        line = head.partition(" HTTP")[0]
        self.requests.append((line, json.loads(body) if body else None))
        status, response = self.responses[line]
        data = response if isinstance(response, bytes) else json.dumps(response).encode()
        writer.write(f"HTTP/1.1 {status} X\r\nContent-Length: {len(data)}\r\n\r\n".encode() + data)
        await writer.drain()
        writer.close()


CREATE = "POST /containers/a%2Fb/exec"
START = "POST /exec/e1/start"
INSPECT = "GET /exec/e1/json"
GOOD = {CREATE: (201, {"Id": "e1"}), START: (200, b"hello"), INSPECT: (200, {"ExitCode": 1})}


async def in_container(responses: dict[str, tuple[int, Any]]) -> tuple[Any, Engine]:
    engine = Engine(responses)
    socket = f"/tmp/proconsul-docker-{os.getpid()}.sock"  # a path that is short enough
    try:
        async with await asyncio.start_unix_server(engine.serve, socket):
            result = await run_in_container(DockerHost(socket), "a/b", ["true", "x"], 3)
        return result, engine
    finally:
        Path(socket).unlink(missing_ok=True)


async def test_commands_run_in_containers() -> None:
    result, engine = await in_container(GOOD)
    assert result == (1, "Captured 3 of 5 bytes\n...\nllo")
    assert engine.requests[0][1]["Cmd"] == ["true", "x"]
    assert engine.requests[1:] == [(START, {"Detach": False, "Tty": True}), (INSPECT, None)]


@pytest.mark.parametrize(
    ("at", "response", "text"),
    [
        (CREATE, (404, b""), "create exec failed for unknown container a/b"),
        (CREATE, (409, b""), "create exec failed since container a/b is paused or stopped"),
        (CREATE, (500, b"boo"), "create exec failed for container a/b with status 500: boo"),
        (CREATE, (201, b"["), "create exec response for container a/b cannot be parsed"),
        (START, (404, b""), "start exec failed for container a/b: invalid exec id e1"),
        (INSPECT, (404, b""), "inspect exec failed for container a/b: invalid exec id e1"),
        (INSPECT, (200, {"ExitCode": "x"}), "inspect exec response for container a/b cannot"),
    ],
)
async def test_failures_of_the_engine(at: str, response: tuple[int, Any], text: str) -> None:
    with pytest.raises(ProbeError, match=text):
        await in_container({**GOOD, at: response})


async def test_hosts_of_the_engine() -> None:
    assert parse_host("unix:///run/d.sock") == DockerHost("/run/d.sock")
    assert parse_host("tcp://h:1/base/") == DockerHost("", "h", 1, "/base")
    with pytest.raises(ProbeError, match="unable to parse docker host `nonsense`"):
        parse_host("nonsense")
    spec = check_spec("d", script_args=["x"], docker_container_id="c")
    os.environ["DOCKER_HOST"] = "unix:///nowhere/d.sock"
    try:
        status, output = await Probes().probe(spec)
    finally:
        del os.environ["DOCKER_HOST"]
    assert (status, "create exec failed for container c" in output) == (c.CRITICAL, True)


@pytest.mark.ci
async def test_an_engine_that_hangs_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or the check would stay passing for as long."""
    socket = f"/tmp/proconsul-docker-hangs-{os.getpid()}.sock"
    monkeypatch.setenv("DOCKER_HOST", f"unix://{socket}")
    spec = check_spec("d", script_args=["x"], docker_container_id="c", timeout_s=2.5)
    given_up = asyncio.Event()

    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.transport.abort()
        given_up.set()

    async def probe() -> tuple[str, str]:
        async with await asyncio.start_unix_server(hang, socket):
            found = await Probes().probe(spec)
            await given_up.wait()
            await asyncio.sleep(0)
            return found

    try:
        assert await probe() == (c.CRITICAL, "Timed out (2.5s) running check")
    finally:
        Path(socket).unlink(missing_ok=True)


# --- aliases


def check(status: str, service_id: str = "", node: str = "n") -> c.HealthCheck:
    return c.HealthCheck(node=node, name="x", service_id=service_id, status=status, output="o")


FAILING = 'Aliased check "x" failing: o'


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ([], (c.PASSING, "No checks found.", False)),
        ([check(c.PASSING, "web")], (c.PASSING, "All checks passing.", True)),
        ([check(c.CRITICAL, "other")], (c.PASSING, "No checks found.", False)),
        ([check(c.CRITICAL)], (c.CRITICAL, FAILING, False)),
        ([check(c.WARNING, "web"), check(c.PASSING, "web")], (c.WARNING, FAILING, True)),
        ([check(c.WARNING, "web"), check(c.CRITICAL)], (c.CRITICAL, FAILING, True)),
        ([check(c.CRITICAL, "web", "m")], (c.PASSING, "No checks found.", False)),
    ],
)
def test_aliases_are_as_healthy_as_what_they_stand_for(
    checks: list[c.HealthCheck], expected: tuple[str, str, bool]
) -> None:
    assert (evaluate(check_spec("a", alias_node="n", alias_service="web"), checks)) == expected


class Catalog:
    """Another node's checks and services."""

    def __init__(self) -> None:
        self.responses: list[Any] = []
        self.services: dict[str, c.NodeService] = {}
        self.requests: list[Any] = []

    async def __call__(self, method: Method, request: Any) -> Any:
        self.requests.append(request)
        if method == methods.CATALOG_NODE_SERVICES:
            found = c.NodeServices(c.Node(node="n"), self.services)
            return c.IndexedNodeServices(node_services=found)
        if not self.responses:
            await asyncio.sleep(60)
        response = self.responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return response


@asynccontextmanager
async def following(
    spec: CheckSpec,
    catalog: Catalog | None = None,
) -> AsyncIterator[tuple[LocalState, Callable[[str], Awaitable[None]]]]:
    results: list[tuple[str, str, str]] = []
    state = LocalState("n", 0)

    async def shown(text: str) -> None:
        async with asyncio.timeout(30):
            while not results or text not in results[-1][2]:  # noqa: ASYNC110
                await asyncio.sleep(0.002)

    aliases = AliasChecks(
        "dc1", state, catalog or Catalog(), tokens(default="user"),
        lambda *result: results.append(result), all_permissions,
    )  # fmt: skip
    async with TaskScope("test") as scope:
        _ = scope.spawn("alias", aliases.follow(spec))
        yield state, shown


async def test_aliases_of_this_node_follow_immediately() -> None:
    async with following(check_spec("a", alias_service="web")) as (state, shown):
        await shown("Service web could not be found on node ")
        state.add_service(c.NodeService(id="web", service="web"))
        await shown("No checks found.")
        own = c.HealthCheck(check_id="w", name="W", service_id="web", status=c.CRITICAL)
        state.add_check(own, now=0)
        await shown('Aliased check "W" failing: ')
        state.update_check("w", c.PASSING, "", 0)
        await shown("All checks passing.")


async def test_an_alias_of_its_own_node_recovers() -> None:
    """It is a check of the node itself, and was critical before there was anything else."""
    async with following(check_spec("a", alias_service="web")) as (state, shown):
        state.add_service(c.NodeService(id="web", service="web"))
        await shown("No checks found.")
        own = c.HealthCheck(check_id="a", name="A", service_id="web", status=c.CRITICAL)
        state.add_check(own, now=0)
        disk = c.HealthCheck(check_id="d", name="D", status=c.CRITICAL)
        state.add_check(disk, now=0)
        await shown('Aliased check "D" failing: ')
        state.update_check("d", c.PASSING, "", 0)
        await shown("All checks passing.")


async def test_aliases_of_other_nodes_query_the_catalog() -> None:
    catalog = Catalog()
    catalog.responses = [
        c.IndexedHealthChecks(index=7, health_checks=[check(c.WARNING, "web")]),
        c.IndexedHealthChecks(index=9, health_checks=[]),
    ]
    async with following(
        check_spec("a", alias_node="n", alias_service="web", token="own"), catalog
    ) as (_, shown):
        await shown("Service web could not be found on node n")
        assert [a.min_query_index for a in catalog.requests] == [0, 7, 0, 9]
        assert {a.token for a in catalog.requests} == {"own"}


async def test_aliases_say_why_nobody_could_be_queried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asyncio, "sleep", _no_sleep(asyncio.sleep))
    catalog = Catalog()
    catalog.responses = [NoServersError(), NoServersError()]
    async with following(check_spec("a", alias_node="n"), catalog) as (_, shown):
        await shown("Failure checking aliased node or service: No known Consul servers")
        assert {a.token for a in catalog.requests} == {"user"}


def _no_sleep(sleep: Callable[[float], Awaitable[None]]) -> Callable[[float], Awaitable[None]]:
    """A second is no time."""
    return lambda seconds: sleep(0.001 if seconds == 1 else seconds)
