"""`exec`: runs a command on many nodes (`command/exec`). `agent.remote_exec` is the agents' part."""

import base64
import json
import queue
import sys
import threading
import time
from contextlib import suppress
from typing import Any

from proconsul.cli.agent.event import FILTER_FLAGS, check_filters
from proconsul.cli.command import API_FLAGS, command, connect, err, out
from proconsul.client import ApiCall, Client, calls, models
from proconsul.client.recipes.lease import SessionLease
from proconsul.client.recipes.sync import in_background, run_routine
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, string_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix

PREFIX = "_rexec"
TTL_S = 15
_NS = 1_000_000_000
_FAILED = 2

type News = tuple[str, str, bytes]
"""(kind, node, content). The kinds are ack, heartbeat, output, exit, error and failed."""


class _Job:
    """One command in progress."""

    def __init__(self, client: Client, parsed: Parsed, spec: dict[str, Any]) -> None:
        self._client = client
        self._parsed = parsed
        self._spec = spec
        self._news: queue.Queue[News] = queue.Queue()
        self._session = ""

    def say(self, text: str) -> None:
        """Prints text only with -verbose."""
        if self._parsed["verbose"]:
            out(text)

    def run(self, filters: dict[str, str], foreign: models.AgentSelfConfig | None) -> int:
        """Runs the command and returns the exit status."""
        with error_prefix("Failed to create session"):
            lease = SessionLease(self._new_session(foreign), TTL_S, time.monotonic)
            run_routine(self._client, lease.ensure())
        self._session = lease.id
        try:
            with in_background(self._client, [lease.keep_alive()]):
                self.say(f"Created remote execution session: {self._session}")
                self._upload()
                self.say("Uploaded remote execution spec")
                time.sleep(self._parsed["wait-repl"])
                self.say(f"Fired remote execution event: {self._fire(filters)}")
                return self._await()
        finally:
            # The session goes first, so that agents cannot write results afterwards.
            run_routine(self._client, lease.destroy())
            with suppress(CommandError):  # the end of the session also deletes its keys
                self._client.kv.delete(self._directory, recurse=True)

    def _new_session(self, foreign: models.AgentSelfConfig | None) -> ApiCall[models.WrittenID]:
        session = models.Session(name="Remote Exec", behavior="delete", ttl=f"{TTL_S}s")
        if foreign is not None:
            servers = self._client.health.service("consul", passing=True)
            if not servers:
                raise CommandError("Failed to find Consul server in remote datacenter")
            session.node = servers[0].node.node
            session.name = f"Remote Exec via {foreign.node_name}@{foreign.datacenter}"
            session.checks = session.node_checks = []
            self.say(f"Binding session to remote node {session.node}@{self._parsed['datacenter']}")
        return calls.session.create(body=session)

    @property
    def _directory(self) -> str:
        return f"{self._parsed['prefix'].rstrip('/')}/{self._session}"

    def _upload(self) -> None:
        key = f"{self._directory}/job"
        with error_prefix("Failed to create job file"):
            is_ours = self._client.kv.put(key, json.dumps(self._spec), acquire=self._session)
        if not is_ours:
            raise CommandError(f"Failed to create job file: failed to acquire key {key}")

    def _fire(self, filters: dict[str, str]) -> str:
        payload = {"Prefix": self._parsed["prefix"], "Session": self._session}
        with error_prefix("Failed to fire event"):
            return self._client.event.fire("_rexec", json.dumps(payload), **filters).id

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
        seen: set[str] = set()
        directory = self._directory + "/"
        try:
            for keys in self._client.watch(calls.kv.keys(directory), on_error=self._fail):
                for key in keys:
                    if key not in seen:
                        seen.add(key)
                        self._look(key, key.removeprefix(directory))
        except CommandError as error:
            self._fail(error)

    def _fail(self, error: CommandError) -> None:
        self._news.put(("failed", "", str(error).encode()))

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
        entry = self._client.kv.get(key)
        if entry is None:
            self._news.put(("error", "", f"Failed to read key '{key}': <nil>".encode()))
            return
        value = entry.value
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
        about = client.agent.info().config
    job = _Job(client, parsed, spec)
    foreign = parsed["datacenter"] not in ("", about.datacenter)
    if foreign:
        job.say("Remote exec in foreign datacenter, using Session TTL")
    with client:
        return job.run(filters, about if foreign else None)
