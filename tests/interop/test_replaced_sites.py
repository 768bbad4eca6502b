"""The three servers of a site become this build and go back, while every replicated kind is written.

The other site runs this build throughout, so each program is also its primary and its secondary.
"""

import http.client
import json
import re
import shutil
import signal
import threading
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.waiting import WaitTimeoutError
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json, cli
from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    current,
    needs_consul,
    until,
)
from tests.support.previous_build import extract_previous

pytestmark = [*needs_consul, pytest.mark.timeout(1200), pytest.mark.nightly]

type Program = tuple[str, ...]
COMPARED = {
    "config/service-defaults": ("Name", "Meta", "ExternalSNI"),
    "connect/intentions": ("SourceName", "DestinationName", "Action"),
    "acl/policies": ("Name", "Description"),
    "acl/roles": ("Name", "Description"),
    "acl/tokens": ("AccessorID", "Description"),
}
SHARE = {"Kind": "shared-keys", "Name": "prices", "Prefix": "prices/", "Datacenters": ["*"]}
ROUNDS_KEPT = 3


def _write_round(server: AgentProcess, number: int, accepted: Counter[str]) -> None:
    """Creates rows of each kind, updates those of the last round, and deletes older ones."""

    def write(kind: str, method: str, path: str, body: Any = None) -> None:
        accepted[f"{method} {kind}"] += call(server, method, f"/v1/{path}", body)[0] == 200

    def change(kind: str, method: str, path: str, key: str, name: str, row: dict[str, str]) -> None:
        """Handles the kinds whose rows have generated IDs. `key` is the field that has their name."""
        write(kind, method, path, {key: name.format(number)} | row)
        listed = {"acl/policy": "acl/policies", "acl/role": "acl/roles"}.get(path, path)
        rows = {found[key]: found for found in call_json(server, "GET", f"/v1/{listed}")}
        if last := rows.get(name.format(number - 1)):
            update = row | {key: last[key], "Description": "updated"}
            write(f"{kind} by ID", "PUT", f"{path}/{last['ID']}", update)
        if old := rows.get(name.format(number - ROUNDS_KEPT)):
            write(kind, "DELETE", f"{path}/{old['ID']}")

    for age in (0, 1):
        entry = {"Kind": "service-defaults", "Name": f"s{number - age}", "ExternalSNI": f"v{age}"}
        write("entry", "PUT", "config", entry)
        exact = f"connect/intentions/exact?source=web&destination=d{number - age}"
        write("exact intention", "PUT", exact, {"Action": ("allow", "deny")[age]})
        accessor = str(uuid.UUID(int=(1 << 100) + number - age))
        token = {"AccessorID": accessor, "Description": f"v{age}"}
        write("token", "PUT", f"acl/token/{accessor}" if age else "acl/token", token)
    old = number - ROUNDS_KEPT
    write("entry", "DELETE", f"config/service-defaults/s{old}")
    write("exact intention", "DELETE", f"connect/intentions/exact?source=web&destination=d{old}")
    write("token", "DELETE", f"acl/token/{uuid.UUID(int=(1 << 100) + old)}")
    write("key", "PUT", f"kv/prices/{number}", "1")
    write("key", "DELETE", f"kv/prices/{old}")
    change("policy", "PUT", "acl/policy", "Name", "p{}", {})
    change("role", "PUT", "acl/role", "Name", "r{}", {})
    allow = {"DestinationName": "db", "Action": "allow"}
    change("intention", "POST", "connect/intentions", "SourceName", "i{}", allow)


@contextmanager
def _writing(servers: list[AgentProcess], numbers: Iterator[int]) -> Iterator[Counter[str]]:
    """Writes through any of the servers, and counts what they accept. Failures are expected."""
    accepted = Counter[str]()
    end = threading.Event()

    def run() -> None:
        while not end.wait(0.2):
            number = next(numbers)
            with suppress(OSError, http.client.HTTPException, AssertionError, WaitTimeoutError):
                _write_round(servers[number % len(servers)], number, accepted)
                accepted["rounds"] += 1

    thread = threading.Thread(target=run, name="writer")
    thread.start()
    try:
        yield accepted
    finally:
        end.set()
        thread.join()


def _wait_for_rounds(accepted: Counter[str]) -> None:
    wanted = accepted["rounds"] + ROUNDS_KEPT
    until(lambda: accepted["rounds"] >= wanted)


def _assert_equal_copies(servers: list[AgentProcess], *, shares_keys: bool) -> None:
    def copy(server: AgentProcess) -> dict[str, set[str]]:
        rows = {}
        for path, fields in COMPARED.items():
            listed = call_json(server, "GET", f"/v1/{path}?stale")
            shown = {json.dumps([row.get(field) or "" for field in fields]) for row in listed}
            rows[path] = {row for row in shown if "builtin/" not in row}
        if shares_keys:
            rows["keys"] = set(call_json(server, "GET", "/v1/kv/prices/?keys&stale"))
        return rows

    def are_equal() -> bool:
        first = copy(servers[0])
        for server in servers[1:]:
            differing = {path: rows ^ first[path] for path, rows in copy(server).items()}
            assert not any(differing.values()), (server.name, differing)
        return True

    until(are_equal, interval_s=0.5)


def _wait_until_healthy(site: list[AgentProcess]) -> None:
    for server in site:
        until(
            lambda server=server: (
                call_json(server, "GET", "/v1/operator/autopilot/health")["FailureTolerance"] == 1
            )
        )


def _stop(server: AgentProcess, *, leaves: bool) -> None:
    if leaves:
        call(server, "PUT", "/v1/agent/leave")
        server.wait_exit()
    else:
        server.stop(signal.SIGTERM)


def _arrival(primary: AgentProcess, directory: Path, number: int) -> list[tuple[int, str]]:
    """Returns the status and the output of `config apply` and of `config write`, each with `-wait`."""
    directory.mkdir(exist_ok=True)
    for name in ("a", "b"):
        entry = {"Kind": "service-defaults", "Name": name, "ExternalSNI": f"v{number}"}
        (directory / f"{name}.json").write_text(json.dumps(entry))
    results = [
        cli(primary, OURS, "config", "apply", "-wait=60s", str(directory)),
        cli(primary, OURS, "config", "write", "-wait=60s", str(directory / "a.json")),
    ]
    print(results)
    return [(status, out + err) for status, out, err in results]


@pytest.fixture(
    params=[
        "consul-1.8",
        pytest.param("current-consul", marks=pytest.mark.given("CONSUL")),
        "previous",
    ]
)
def other(request: pytest.FixtureRequest, tmp_path: Path) -> Program:
    if request.param == "previous":
        return ("env", f"PYTHONPATH={extract_previous(tmp_path)}", *OURS)
    return THEIRS if request.param == "consul-1.8" else current()


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    agents = Agents(tmp_path)
    yield agents
    agents.close()


def _start_sites(agents: Agents, other: Program, replaced: str) -> dict[str, list[AgentProcess]]:
    sites: dict[str, list[AgentProcess]] = {}
    for name in ("dc1", "dc2"):
        programs = [other] * 3 if name == replaced else [OURS]
        settings = acls(secondary=name == "dc2", agent=MASTER) | {
            "server": True, "datacenter": name, "bootstrap_expect": len(programs),
            "connect": {"enabled": True}, "performance": STEADY, "log_level": "info",
            "autopilot": KEEP_DEAD | {"server_stabilization_time": "1s"},
        }  # fmt: skip
        site = [agents.make(run, f"{name}-{n}", **settings) for n, run in enumerate(programs)]
        sites[name] = site
        for server in site:
            server.config["retry_join"] = [peer.address for peer in site]
            if name == "dc2":
                server.config["retry_join_wan"] = [peer.address for peer in sites["dc1"]]
            server.start()
    for server in agents.all:
        acl_ready(server)
    return sites


@pytest.mark.parametrize("replaced", ["dc2", "dc1"], ids=["secondary", "primary"])
def test_a_site_is_replaced_and_goes_back_under_writes(
    agents: Agents, other: Program, replaced: str, tmp_path: Path
) -> None:
    is_consul = other[0] != "env"
    sites = _start_sites(agents, other, replaced)
    primary = sites["dc1"]
    site = sites[replaced]
    numbers = count(1)
    if not is_consul:
        until(lambda: call_json(primary[0], "PUT", "/v1/config", SHARE))
    for program in (OURS, other):
        for server in site:
            # The first Consul takes the place of a server that has not left, and so replays our log.
            leaves = is_consul and (program is OURS or server is not site[0])
            with _writing(primary, numbers) as accepted:
                _wait_until_healthy(site)
                _wait_for_rounds(accepted)
                _stop(server, leaves=leaves)
                _wait_for_rounds(accepted)
                if is_consul and program is other:
                    (server.path / "data/raft").unlink()
                    shutil.rmtree(server.path / "data/raft-proconsul")
                server.command = program
                acl_ready(server.start())
                _wait_until_healthy(site)
                _wait_for_rounds(accepted)
            print(server.name, program[-1], dict(accepted))
            _assert_equal_copies(agents.all, shares_keys=not is_consul)
        arrivals = _arrival(primary[0], tmp_path / "entries", next(numbers))
        if program is OURS or not is_consul:
            assert all(status == 0 and "Arrived" in line for status, line in arrivals), arrivals
        elif replaced == "dc2":
            assert all(status == 2 and "Unknown" in line for status, line in arrivals), arrivals
        _assert_equal_copies(agents.all, shares_keys=not is_consul)
    for server in agents.all:
        assert not re.findall("panic.*|Traceback", server.log())
        # A call may be on its way when a server of Consul becomes the leader. None is repeated.
        assert server.log().count("can't find service Replication") <= 2 * len(site)
