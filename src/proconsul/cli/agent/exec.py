"""`exec`: runs a command on many nodes (`command/exec`). `agent.remote_exec` is the agents' part."""

from __future__ import annotations

import base64
import json
import queue
import sys
import threading
import time
from typing import Any

from proconsul.cli.agent.event import FILTER_FLAGS, check_filters
from proconsul.cli.command import API_FLAGS, command, connect, err, out
from proconsul.client import Client
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, string_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goduration import format_duration

PREFIX = "_rexec"
TTL = "15s"
RENEW_S = 5.0
_NS = 1_000_000_000
_FAILED = 2

News = tuple[str, str, bytes]
"""(kind, node, content). The kinds are ack, heartbeat, output, exit, error and failed."""


class _Job:
    """One command in progress."""

    def __init__(self, client: Client, parsed: Parsed, spec: dict[str, Any]) -> None:
        self._client = client
        self._parsed = parsed
        self._spec = spec
        self._news: queue.Queue[News] = queue.Queue()
        self._over = threading.Event()
        self._session = ""

    def say(self, text: str) -> None:
        """Prints text only with -verbose."""
        if self._parsed["verbose"]:
            out(text)

    def run(self, filters: dict[str, str], foreign: dict[str, Any] | None) -> int:
        """Runs the command and returns the exit status."""
        with error_prefix("Failed to create session"):
            self._session = self._create_session(foreign)
        threading.Thread(target=self._renew, daemon=True).start()
        try:
            self.say(f"Created remote execution session: {self._session}")
            self._upload()
            self.say("Uploaded remote execution spec")
            time.sleep(self._parsed["wait-repl"])
            self.say(f"Fired remote execution event: {self._fire(filters)}")
            return self._await()
        finally:
            self._over.set()
            self._clean()

    def _create_session(self, foreign: dict[str, Any] | None) -> str:
        body: dict[str, Any] = {"Name": "Remote Exec", "Behavior": "delete", "TTL": TTL}
        if foreign is not None:
            rows = self._client.get("/v1/health/service/consul", {"passing": "1"})
            if not rows:
                raise CommandError("Failed to find Consul server in remote datacenter")
            node = rows[0]["Node"]["Node"]
            own_agent = foreign["Config"]
            self.say(f"Binding session to remote node {node}@{self._parsed['datacenter']}")
            name = f"Remote Exec via {own_agent['NodeName']}@{own_agent['Datacenter']}"
            body |= {"Name": name, "Node": node, "Checks": [], "NodeChecks": []}
        return str(json.loads(self._client.put_json("/v1/session/create", body))["ID"])

    def _renew(self) -> None:
        while not self._over.wait(RENEW_S):
            try:
                self._client.put(f"/v1/session/renew/{self._session}")
            except CommandError as error:
                err(f"Session renew failed: {error}")
                return

    @property
    def _directory(self) -> str:
        return f"{self._parsed['prefix'].rstrip('/')}/{self._session}"

    def _upload(self) -> None:
        key = f"{self._directory}/job"
        with error_prefix("Failed to create job file"):
            response = self._client.put_json(
                f"/v1/kv/{key}", self._spec, {"acquire": self._session}
            )
        if b"true" not in response:
            raise CommandError(f"Failed to create job file: failed to acquire key {key}")

    def _fire(self, filters: dict[str, str]) -> str:
        payload = {"Prefix": self._parsed["prefix"], "Session": self._session}
        with error_prefix("Failed to fire event"):
            fired = self._client.put_json("/v1/event/fire/_rexec", payload, filters)
        return str(json.loads(fired)["ID"])

    def _clean(self) -> None:
        """Destroys the session before the keys, so that agents cannot write results afterwards."""
        try:
            self._client.put(f"/v1/session/destroy/{self._session}")
            self._client.delete(f"/v1/kv/{self._directory}", {"recurse": ""})
        except CommandError:
            return  # the session ends with its TTL, which deletes the keys

    # -- results -----------------------------------------------------------------------------

    def _await(self) -> int:
        began = time.monotonic()
        threading.Thread(target=self._read, daemon=True).start()
        acks = exits = bad = 0
        while True:
            wait_s = self._parsed["wait"] * (2 if acks > exits else 1)
            try:
                kind, node, content = self._news.get(timeout=wait_s)
            except queue.Empty:
                break
            match kind:
                case "ack":
                    acks += 1
                    self.say(_targeted(node, "acknowledged", arrow=True))
                case "heartbeat":
                    self.say(_targeted(node, "heartbeat received", arrow=True))
                case "output":
                    out(_targeted(node, content.decode("utf-8", "replace"), arrow=False))
                case "exit":
                    exits += 1
                    code = content.decode("ascii", "replace")
                    out(_targeted(node, f"finished with exit code {code}", arrow=True))
                    bad += code != "0"
                case "error":
                    err(content.decode("utf-8", "replace"))
                case _:
                    raise CommandError(f"Failed to read results: {content.decode()}")
        out(f"{exits} / {acks} node(s) completed / acknowledged")
        self.say(f"Completed in {time.monotonic() - began:.2f} seconds")
        return _FAILED if bad or exits < acks else 0

    def _read(self) -> None:
        """Reports each new key below our directory. It runs on a thread."""
        index = 0
        seen: set[str] = set()
        directory = self._directory + "/"
        wait = format_duration(self._parsed["wait"])
        while not self._over.is_set():
            query = {"keys": "", "wait": wait, **({"index": str(index)} if index else {})}
            try:
                keys, index = self._client.get_indexed(f"/v1/kv/{directory}", query)
                for key in keys or ():
                    if key not in seen:
                        seen.add(key)
                        self._look(key, key.removeprefix(directory))
            except CommandError as error:
                self._news.put(("failed", "", str(error).encode()))
                return

    def _look(self, key: str, name: str) -> None:
        if name == "job":
            return
        if name.endswith("/ack"):
            self._news.put(("ack", name.removesuffix("/ack"), b""))
            return
        node, divider, _ = name.rpartition("/out/")
        if not divider and not name.endswith("/exit"):
            self._news.put(("error", "", f"Unknown key '{name}', ignoring.".encode()))
            return
        rows = self._client.get_or_none(f"/v1/kv/{key}")
        if not rows:
            self._news.put(("error", "", f"Failed to read key '{key}': <nil>".encode()))
            return
        value = base64.b64decode(rows[0]["Value"] or "")
        if not divider:
            self._news.put(("exit", name.removesuffix("/exit"), value))
        else:
            self._news.put(("output" if value else "heartbeat", node, value))


def _targeted(node: str, text: str, *, arrow: bool) -> str:
    lead = "==>" if arrow else "   "
    return "\n".join(f"{lead} {node}: {line}" for line in text.split("\n")).rstrip()


@command(
    *FILTER_FLAGS,
    string_flag("prefix", "Prefix of the keys that carry job and results.", PREFIX),
    bool_flag("shell", "Run the command in a shell.", True),
    duration_flag("wait", "How long to wait for further output before the command ends.", 2.0),
    duration_flag(
        "wait-repl",
        "How long to wait for all servers to have the job, before agents are notified.",
        0.2,
    ),
    bool_flag("verbose", "Print each step."),
    *API_FLAGS,
    usage="[options] [-|command...]",
)
def run(parsed: Parsed) -> int:
    """Runs a command on all nodes, or on those that the options select, and prints its
    output. The exit status is 2 if it failed on any node. Agents take part only if
    disable_remote_exec is false in their configuration.

    $ proconsul exec uptime
    $ proconsul exec -service=web systemctl reload nginx

    A script from standard input:

    $ cat script.sh | proconsul exec -node='^db' -
    """
    command = " ".join(parsed.args)
    args = list(parsed.args)
    spec: dict[str, Any] = {}
    if command == "-":
        if not parsed["shell"]:
            raise CommandError("Cannot configure -shell=false when reading from stdin")
        if script := sys.stdin.buffer.read():
            spec["Script"] = base64.b64encode(script).decode()
    elif not parsed["shell"]:
        if args:
            spec["Args"] = args
    elif command:
        spec["Command"] = command
    if not spec:
        raise UsageError("Must specify a command to execute")
    spec["Wait"] = int(parsed["wait"] * _NS)
    filters = check_filters(parsed)
    client = connect(parsed)
    with error_prefix("Error querying Consul agent"):
        about = client.get("/v1/agent/self")
    job = _Job(client, parsed, spec)
    foreign = parsed["datacenter"] not in ("", about["Config"]["Datacenter"])
    if foreign:
        job.say("Remote exec in foreign datacenter, using Session TTL")
    return job.run(filters, about if foreign else None)
