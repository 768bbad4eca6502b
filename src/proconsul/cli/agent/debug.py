"""`debug`: collects data about an agent for diagnosis in an archive (`command/debug`).

Agents provide profiles (`pprof`) only with `enable_debug` or ACLs.
"""

import json
import math
import shutil
import subprocess
import tarfile
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, command, connect, err, out
from proconsul.client import Client, calls
from proconsul.client.model import to_json
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, string_flag, strings_flag
from proconsul.diagnostics.troubleshooting import check_ports
from proconsul.runtime import atomic_file, portable
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import format_duration

VERSION = 1
INTERVAL_S = 30.0
DURATION_S = 300.0
INTERVAL_S_MIN = 5.0
DURATION_S_MIN = 10.0
RESPONSE_S = 10.0
PROFILE_S_MAX = 300
"""The longest CPU profile that our agents take."""
TARGETS = ("metrics", "logs", "pprof", "host", "agent", "members")
ARCHIVE = ".tar.gz"


class _Capture:
    """One run of the command."""

    def __init__(self, client: Client, parsed: Parsed) -> None:
        self._client = client
        self._interval_s = parsed["interval"]
        self._duration_s = parsed["duration"]
        self._directory = Path(parsed["output"] or f"consul-debug-{int(time.time())}")
        self._targets = [
            "members" if name == "cluster" else name for name in parsed["capture"] or TARGETS
        ]
        self._archive = parsed["archive"]
        self._since_s = parsed["since"]

    def prepare(self) -> str:
        """Creates the directory and returns the agent's version. Raises `CommandError`."""
        if self._duration_s < DURATION_S_MIN:
            raise CommandError("duration must be longer than 10s")
        if self._interval_s < INTERVAL_S_MIN:
            raise CommandError("interval must be longer than 10s")
        if self._duration_s < self._interval_s:
            raise CommandError(
                f"duration ({format_duration(self._duration_s)}) must be longer than interval "
                f"({format_duration(self._interval_s)})"
            )
        try:
            about = self._client.agent.info()
        except CommandError as error:
            raise CommandError(
                f"error querying target agent: {error}. verify connectivity and agent address"
            ) from None
        enabled = about.debug_config.get("EnableDebug")
        if not isinstance(enabled, bool):
            raise CommandError("agent response did not contain debug key")
        enabled = enabled or about.debug_config.get("ACLsEnabled", False)
        if self._since_s:
            self._targets = [target for target in self._targets if target != "pprof"]
            self._duration_s = self._interval_s = self._since_s
        if not enabled and "pprof" in self._targets:
            self._targets = [target for target in self._targets if target != "pprof"]
            err(
                "[WARN] Unable to capture pprof. Set enable_debug to true on target agent to "
                "enable profiling."
            )
        for target in self._targets:
            if target not in TARGETS:
                raise CommandError(f"target not found: {target}")
        try:
            self._directory.mkdir(parents=True)
        except FileExistsError:
            raise CommandError(f"output directory already exists: {self._directory}") from None
        except OSError as error:
            raise CommandError(f"could not create output directory: {error}") from None
        return about.config.version

    def run(self, version: str) -> int:
        """Collects and saves the data. Returns the exit status."""
        saved = f"{self._directory}{ARCHIVE if self._archive else ''}"
        interval = format_duration(self._interval_s)
        duration = format_duration(self._duration_s)
        out("==> Starting debugger and capturing static information...")
        out(f"     Agent Version: '{version}'")
        out(f"          Interval: '{interval}'")
        out(f"          Duration: '{duration}'")
        out(f"            Output: '{saved}'")
        out(f"           Capture: '{', '.join(self._targets)}'")
        self._static()
        is_complete = True
        if self._since_s:
            is_complete = self._past()
        elif {"metrics", "logs", "pprof"} & set(self._targets):
            self._dynamic()
        self._save(
            self._directory / "index.json",
            {
                "Version": VERSION,
                "AgentVersion": version,
                "Interval": interval,
                "Duration": duration,
                "Targets": self._targets,
            },
        )
        if self._archive:
            try:
                _pack(self._directory, Path(saved))
            except OSError as error:
                err(f"Archive creation failed: {error}")
                return 1
        out(f"    Saved debug archive: {saved}")
        return 0 if is_complete else 1

    @staticmethod
    def _save(path: Path, value: Any) -> None:
        path.write_text(json.dumps(value, indent="\t"), encoding="utf-8")

    def _static(self) -> None:
        if "host" in self._targets:
            findings = [message for _, message in check_ports("localhost")]
            self._guarded(lambda: self._save(self._directory / "ports.json", findings))
        agent = self._client.agent
        readers: dict[str, Callable[[], object]] = {
            "host": agent.host,
            "agent": agent.info,
            "members": partial(agent.members, wan=True),
        }
        for target, read in readers.items():
            if target in self._targets:
                try:
                    response = to_json(read())
                    self._save(self._directory / f"{target}.json", response)
                except (CommandError, OSError) as error:
                    err(f"Static capture failed: {error}")

    def _past(self) -> bool:
        """Saves the present metrics and the past log. Returns False if one of them is missing."""
        try:
            if "metrics" in self._targets:
                self._save(self._directory / "metrics.json", self._client.agent.metrics().raw)
            if "logs" in self._targets:
                _save_journal(self._directory / "consul.log", self._since_s)
        except (CommandError, OSError) as error:
            err(f"==> Capture failure {error}")
            return False
        return True

    def _dynamic(self) -> None:
        """Takes one log and one CPU profile for the whole time, and the rest in each interval."""
        deadline = time.monotonic() + self._duration_s
        threads = []
        if "logs" in self._targets:  # it is not joined, as there may be no further lines
            self._start(self._logs, deadline)
        if "pprof" in self._targets:
            for file, seconds in (
                ("profile.prof", self._duration_s),
                ("trace.out", self._interval_s),
            ):
                whole_s = min(math.ceil(seconds), PROFILE_S_MAX)
                threads.append(self._start(self._profile, self._directory / file, whole_s))
        out(f"==> Beginning capture interval {_stamp(time.time())} (0)")
        try:
            for count in range(math.ceil(self._duration_s / self._interval_s)):
                at = int(time.time())
                threads.append(self._start(self._interval, self._directory / str(at)))
                time.sleep(max(min(self._interval_s, deadline - time.monotonic()), 0))
                out(f"==> Capture successful {_stamp(at)} ({count + 1})")
            for thread in threads:
                thread.join(deadline + RESPONSE_S - time.monotonic())
        except KeyboardInterrupt:
            err(
                "==> Error encountered during collection: stopping collection due to shutdown signal"
            )

    def _interval(self, directory: Path) -> None:
        if "metrics" in self._targets:
            with (self._directory / "metrics.json").open("a", encoding="utf-8") as file:
                print(json.dumps(self._client.agent.metrics().raw), file=file)
        if "pprof" in self._targets:
            directory.mkdir(exist_ok=True)
            for name in ("heap.prof", "goroutine.prof"):
                self._profile(directory / name)

    def _start(self, work: Callable[..., None], *args: object) -> threading.Thread:
        thread = threading.Thread(target=self._guarded, args=(partial(work, *args),), daemon=True)
        thread.start()
        return thread

    @staticmethod
    def _guarded(work: Callable[[], None]) -> None:
        try:
            work()
        except (CommandError, OSError) as error:
            err(f"==> Capture failure {error}")

    def _logs(self, deadline: float) -> None:
        with (self._directory / "consul.log").open("w", encoding="utf-8") as log:
            for line in self._client.lines(calls.agent.monitor(loglevel="TRACE")):
                log.write(line + "\n")
                log.flush()
                if time.monotonic() > deadline:
                    return

    def _profile(self, file: Path, seconds: int | None = None) -> None:
        with file.open("wb") as kept:
            self._client.send(calls.agent.profile(file.stem, seconds=seconds), into=kept)


def _save_journal(file: Path, since_s: float) -> None:
    """Saves the recent log of the agent's and gateway's systemd units. Raises `CommandError`, `OSError`."""
    units = ("--unit=proconsul*", "--unit=consul.service")
    since = f"--since=@{max(int(time.time() - since_s), 0)}"
    if program := shutil.which("journalctl"):
        with file.open("wb") as log:
            command = (program, "--quiet", "--output=short-iso", since, *units)
            status = subprocess.call(command, stdout=log)
        if status == 0 and file.stat().st_size:
            return
    raise CommandError(
        "the journal shows no log of proconsul for this time: run this as root on the agent's machine,"
        " or record with -duration"
    )


def _stamp(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S %z %Z", time.localtime(seconds))


def _pack(directory: Path, archive: Path) -> None:
    """Replaces the directory by an archive, which appears only when it is complete."""
    temporary = archive.with_name(archive.name + ".tmp")
    with tarfile.open(temporary, "x:gz") as packed:
        packed.add(directory, directory.name)
    with temporary.open("rb") as file:
        portable.sync_file(file.fileno())
    temporary.replace(archive)
    atomic_file.sync_directory(archive.parent)
    shutil.rmtree(directory)


@command(
    strings_flag(
        "capture", f"What to record: {', '.join(TARGETS)}. May be repeated. Default: all."
    ),
    duration_flag("interval", "How often metrics are recorded.", INTERVAL_S),
    duration_flag("duration", "How long to record.", DURATION_S),
    duration_flag("since", "Save this much of the local journal instead of recording.", 0.0),
    bool_flag("archive", "Pack the directory into an archive.", True),
    string_flag("output", "Name of directory and archive. Default: the present time."),
    *CLIENT_FLAGS,
)
def run(parsed: Parsed) -> int:
    """Records an agent's metrics and log for a while, together with its configuration
    and members, and with profiles if it has enable_debug or ACLs. The archive helps to
    find the cause of a problem. With ACLs this needs a token with operator:read.

    For five minutes, into a new file in the current directory:

    $ proconsul debug

    For one minute, with metrics every 20 seconds:

    $ proconsul debug -duration=1m -interval=20s

    The log of the last hour, from the journal of this machine:

    $ proconsul debug -since=1h

    Only metrics and logs, into a directory instead of an archive:

    $ proconsul debug -capture metrics -capture logs -output=slow-reads -archive=false

    Tokens and keys of the configuration are hidden. Logs may still hold names and
    addresses, so look through the archive before you pass it on.
    """
    if parsed.args:
        raise CommandError("==> debug: Too many arguments provided, expected 0")
    if parsed["since"] < 0:
        raise CommandError("-since must be positive, such as 1h")
    capture = _Capture(connect(parsed), parsed)
    with error_prefix("==> Capture validation failed"):
        version = capture.prepare()
    return capture.run(version)
