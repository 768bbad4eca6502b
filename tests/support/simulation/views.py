"""Reads the verdict of each view that an operator has, in one form in which they can be compared."""

import json
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from proconsul.cli.main import COMMANDS, load_command
from proconsul.client import ApiCall, Client, ConnectionSettings
from proconsul.mesh.builtin_proxy.routes import CalledService, DialRoute
from proconsul.mesh.builtin_proxy.single_call import SingleCall
from proconsul.net.stream import PushStream
from proconsul.util.clock import parse_rfc3339
from proconsul.util.command_errors import CommandError
from tests.support.simulation.commands import run_blocking
from tests.support.simulation.machine import Machine

FAULTS = ("critical", "unknown")


class Verdict(NamedTuple):
    is_red: bool
    roots: frozenset[str]
    """The root causes of any severity but `note`, each as `SITE CAUSE`."""
    text: str = ""
    remedies: int | None = None
    """How many remedies differ in more than their machine. It is set if `roots` has consequences, too."""


def verdicts(server: Machine, sites: Sequence[str]) -> dict[str, Verdict]:
    """Returns what each view on this server says. `sites` are asked for by name, and count as one view."""
    return {
        "federation status": _federation_status(server),
        "federation status SITE": _named_sites(server, sites),
        "federation status -matrix": _matrix(server),
        "status": _status(server),
        "the console": _console(server),
        "Prometheus": _prometheus(server),
    }


def in_history(server: Machine) -> frozenset[str]:
    """Returns the ongoing findings of the history as `SITE CAUSE`. It lists consequences, too."""
    sites = server.get("/v1/internal/federation/history?since=1s")["Sites"]
    return frozenset(
        f"{site['Name']} {row['Cause']}"
        for site in sites
        for row in site["Entries"]
        if row["End"] == "ongoing" and row["Severity"] != "note"
    )


def green_seconds(server: Machine, site: str, since_s: int, until_s: int) -> list[int]:
    """Returns the Unix seconds in a period for which the history shows the site as observed and healthy."""
    (history,) = server.get(f"/v1/internal/federation/history?site={site}&since=1h")["Sites"]
    rows = [*history["Unknown"], *(row for row in history["Entries"] if row["Severity"] != "note")]
    spans = [(parse_rfc3339(row["Began"]), parse_rfc3339(row["Until"])) for row in rows]
    return [at for at in range(since_s, until_s) if not any(a <= at <= b for a, b in spans)]


def _federation_status(server: Machine) -> Verdict:
    result = server.status()
    found = re.findall(r"^(\w+)\S*:\n  (?!NOTE)[\w -]+ \(([\w-]+)\):", result.output, re.MULTILINE)
    return Verdict(_is_red(result.status), frozenset(map(" ".join, found)), result.output)


def _named_sites(server: Machine, sites: Sequence[str]) -> Verdict:
    results = {site: server.try_run(f"federation status {site}") for site in sites}
    roots = frozenset(
        f"{site} {cause}"
        for site, result in results.items()
        for cause in re.findall(r"\n  (?:critical|unknown|warning) \(([\w-]+)\)", result.output)
    )
    is_red = _is_red(max(result.status for result in results.values()))
    return Verdict(is_red, roots, "".join(result.output for result in results.values()))


def _matrix(server: Machine) -> Verdict:
    result = server.try_run("federation status -matrix -format json")
    report = json.loads(result.stdout)
    problems = [cause["Problem"] for cause in report["Causes"]]
    others = report.get("Findings", [])
    shown = {(row["Datacenter"], row["Cause"]) for row in (*problems, *others)}
    problems += (row for row in others if (row["Datacenter"], row["FollowsFrom"]) not in shown)
    return _of_rows(problems, is_red=_is_red(result.status))


def _status(server: Machine) -> Verdict:
    """It has a row for each part of the machine that a fault affects, so `roots` has consequences, too."""
    result = server.as_root("status -format json")
    rows = json.loads(result.stdout)
    problems = [row["Problem"] for row in rows if row["Problem"]]
    texts = (row["Remedy"] for row in problems if row["Severity"] != "note")
    remedies = {re.sub(r"^on \w+, ", "", text) for text in texts}
    return _of_rows(problems, is_red=_is_red(result.status))._replace(remedies=len(remedies))


def _console(server: Machine) -> Verdict:
    sites = server.get("/v1/internal/federation/findings?follow")["Sites"]
    rows = [row | {"Datacenter": site["Name"]} for site in sites for row in site["Findings"]]
    is_red = any(site["Severity"] in FAULTS for site in sites)
    return _of_rows([row for row in rows if not row["FollowsFrom"]], is_red=is_red)


def _prometheus(server: Machine) -> Verdict:
    scrape = server.http("GET", "/v1/internal/federation/metrics").body.decode()
    series = re.findall(
        r'site="(\w+)",cause="([\w-]+)",severity="(?!note)(\w+)".*follows_from=""', scrape
    )
    is_red = any(severity in FAULTS for *_, severity in series)
    return Verdict(is_red, frozenset(f"{site} {cause}" for site, cause, _ in series))


def _of_rows(rows: list[Any], *, is_red: bool) -> Verdict:
    roots = (f"{row['Datacenter']} {row['Cause']}" for row in rows if row["Severity"] != "note")
    text = "\n".join(f"{row['Reason']} {row['Remedy']}" for row in rows)
    return Verdict(is_red, frozenset(roots), text)


def _is_red(status: int) -> bool:
    assert status in (0, 1), "the command has no report"
    return status == 1


class LocalAgent:
    """Sends the requests of a dialer to the agent of the simulated machine on which it runs."""

    def __init__(self, token: str) -> None:
        self._token = token

    async def execute(self, call: ApiCall[Any]) -> Any:
        return await run_blocking(lambda: Client().execute(call), token=self._token)


async def dial(source: str, callee: str, request: bytes, token: str) -> bytes:
    """Returns the first bytes that `connect dial` gets for `request`. Raises its `CommandError`."""
    call: Any = SingleCall(source, ConnectionSettings(), (-1, -1))
    response = bytearray()

    async def exchange(stream: PushStream, route: DialRoute) -> None:
        await stream.write(request)
        response.extend(await call._first_bytes(stream, route))

    call._agent = LocalAgent(token)
    call._exchange = exchange
    await call.run(CalledService.parse(callee), 5)
    return bytes(response)


def dial_error(machine: Machine, source: str, callee: str) -> CommandError | None:
    """Returns the error of `connect dial`, if any. The call sends a greeting instead of standard input."""
    try:
        machine.wait(dial(source, callee, b"hello", machine.token), 120)
    except CommandError as error:
        return error
    return None


def unknown_commands(text: str) -> list[str]:
    """Returns the quoted commands of proconsul in a text that do not exist, or lack one of their flags."""

    def exists(words: list[str]) -> bool:
        names = (" ".join(words[:count]) for count in (3, 2, 1))
        name = next((name for name in names if name in COMMANDS), None)
        flags = {word[1:].partition("=")[0] for word in words if re.match(r"-\w", word)}
        return name is not None and flags <= {flag.name for flag in load_command(name).flags}

    return [line for line in re.findall(r"`proconsul ([^`]+)`", text) if not exists(line.split())]
