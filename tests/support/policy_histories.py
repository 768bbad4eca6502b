"""Random changes of intentions by all commands and routes, for an agent of either program.

Left out: other cases of letters, namespaces, JWT, metadata, renaming a source by ID, writing an unchanged
entry, and a peer's service with the name of a local one.
"""

import http.client
import io
import json
from collections.abc import Callable, Iterator
from contextlib import closing, redirect_stderr, redirect_stdout
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from proconsul.cli.main import main

KIND = "service-intentions"
IXN = "/v1/connect/intentions"
ENTRIES = f"/v1/config/{KIND}"
SOURCES = ("old", "new", "web", "*")
DESTINATIONS = ("db", "api", "*")
CALLS = list(product(("old", "new", "web", "other"), ("db", "api", "other")))
PERMISSIONS = [{"Action": "allow", "HTTP": {"PathPrefix": "/v1"}}]
VERBS = {
    "create": 7, "put": 2, "replace": 2, "update-by-id": 2, "delete-by-id": 2, "delete": 2,
    "write": 1, "write-cas": 2, "remove": 1, "remove-cas": 3, "read": 5,
}  # fmt: skip
"""With their weights. The last five concern the entry, and `read` notes its index for a later `-cas`."""


class Step(NamedTuple):
    verb: str
    source: str
    destination: str
    rule: dict[str, Any]
    sources: list[dict[str, Any]]
    by_command: bool


def random_steps(seed: int, count: int) -> Iterator[Step]:
    rng = Random(seed)
    for number in range(count):
        (verb,) = rng.choices(list(VERBS), list(VERBS.values()))
        to = rng.choice(("db", *DESTINATIONS))
        by_command = verb == "replace" or rng.random() < 0.3
        rules: list[dict[str, Any]] = [{"Action": "allow"}, {"Action": "deny"}]
        if verb in ("put", "write", "write-cas") and to != "*":
            rules.append({"Permissions": PERMISSIONS})
        note = {"Description": f"step {number}"}
        callers = [*({"Name": name} for name in SOURCES), {"Name": "till", "Peer": "shop"}]
        sources = [
            each | rng.choice(rules) | note for each in rng.sample(callers, rng.randint(1, 3))
        ]
        rule = rng.choice(rules) | ({} if by_command else note)
        yield Step(verb, rng.choice(SOURCES), to, rule, sources, by_command)


def our_command(*args: str) -> tuple[int, str]:
    output = io.StringIO()
    with redirect_stdout(output), redirect_stderr(output):
        return main(list(args)), output.getvalue()


class PolicyEditor:
    """Sends steps to the agent at `host:port`. `run` takes arguments, and returns the status and output."""

    def __init__(
        self, address: str, directory: Path, run: Callable[..., tuple[int, str]] = our_command
    ) -> None:
        self._address = address.removeprefix("http://")
        self._file = directory / "entry.json"
        self._run = run
        self._read_at = dict.fromkeys(DESTINATIONS, 0)
        self.output = ""
        defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        assert self._send("PUT", "/v1/config", defaults)

    def _send(self, method: str, path: str, body: Any = None) -> Any:
        with closing(http.client.HTTPConnection(self._address, timeout=60)) as connection:
            connection.request(method, path, body and json.dumps(body).encode())
            response = connection.getresponse()
            self.output = response.read().decode()
        assert method != "GET" or response.status in (200, 404), self.output
        return json.loads(self.output) if response.status == 200 else None

    def _write(self, method: str, path: str, body: Any = None) -> bool:
        return self._send(method, path, body) not in (None, False)

    def get(self, path: str) -> Any:
        """Returns None for 404."""
        return self._send("GET", path)

    def command(self, group: str, verb: str, *args: str) -> bool:
        status, self.output = self._run(group, verb, f"-http-addr={self._address}", *args)
        return status == 0

    def intention(self, source: str, to: str) -> Any:
        return self.get(f"{IXN}/exact?source={source}&destination={to}")

    def allowed(self) -> set[tuple[str, str]]:
        path = IXN + "/check?source={}&destination={}"
        return {call for call in CALLS if self.get(path.format(*call))["Allowed"]}

    def apply(self, step: Step) -> bool:
        """Returns False if the step was refused."""
        if step.verb == "read":
            entry = self.get(f"{ENTRIES}/{step.destination}")
            self._read_at[step.destination] = entry["ModifyIndex"] if entry else 0
            return True
        is_entry = step.verb.startswith(("write", "remove"))
        return self._change_entry(step) if is_entry else self._change_intention(step)

    def _change_entry(self, step: Step) -> bool:
        to = step.destination
        index = self._read_at[to]
        flags = ["-cas", f"-modify-index={index}"] if step.verb.endswith("cas") else []
        query = f"?cas={index}" if flags else ""
        entry = {"Kind": KIND, "Name": to, "Sources": step.sources}
        if step.verb.startswith("remove"):
            if step.by_command:
                return self.command("config", "delete", *flags, "-kind", KIND, "-name", to)
            return self._write("DELETE", f"{ENTRIES}/{to}{query}")
        if step.by_command:
            self._file.write_text(json.dumps(entry))
            return self.command("config", "write", *flags, str(self._file))
        return self._write("PUT", f"/v1/config{query}", entry)

    def _change_intention(self, step: Step) -> bool:
        names = (step.source, step.destination)
        row = {"SourceName": step.source, "DestinationName": step.destination, **step.rule}
        known = (self.intention(*names) or {}).get("ID", "00000000-0000-4000-8000-000000000000")
        action = f"-{step.rule.get('Action')}"
        commands = {
            "create": ("create", action, *names),
            "replace": ("create", "-replace", action, *names),
            "delete": ("delete", *names),
            "delete-by-id": ("delete", known),
        }
        if step.by_command and step.verb in commands:
            return self.command("intention", *commands[step.verb])
        exact = f"{IXN}/exact?source={step.source}&destination={step.destination}"
        requests = {
            "create": ("POST", IXN, row),
            "put": ("PUT", exact, step.rule),
            "update-by-id": ("PUT", f"{IXN}/{known}", row),
            "delete": ("DELETE", exact, None),
            "delete-by-id": ("DELETE", f"{IXN}/{known}", None),
        }
        return self._write(*requests[step.verb])
