"""`lock`: runs a command while holding a lock (`command/lock`)."""

import signal
import threading
from contextlib import ExitStack, closing, suppress
from types import FrameType

from proconsul.cli.children import exit_problem
from proconsul.cli.command import API_FLAGS, command, connect, err, node_name, out
from proconsul.cli.kv.job import Job
from proconsul.cli.kv.job_groups import KILL_GRACE_S
from proconsul.cli.startup_retry import WAIT_FLAG, startup_retry
from proconsul.client import Client, LockLostError, LockTimeoutError
from proconsul.client.recipes.lock_layouts import delete_if_unused, layout_below
from proconsul.client.recipes.sync import run_routine
from proconsul.config.goflags import (
    Flag,
    Parsed,
    bool_flag,
    duration_flag,
    int_flag,
    string_flag,
)
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import parse_duration

RETRIES = 3
REQUEST_S = 15.0
CHILD_FAILED = 2


class _Runner:
    """One run of the command. Its threads report the end of the child and the loss of the lock."""

    def __init__(self, parsed: Parsed) -> None:
        self._parsed = parsed
        self._happened = threading.Event()
        self._shut_down = False
        self._job: Job | None = None
        self._is_acquiring = True

    def say(self, text: str) -> None:
        """Prints text only with -verbose."""
        if self._parsed["verbose"]:
            with suppress(
                OSError
            ):  # A closed pipe or terminal must not keep us from ending the job.
                out(text)

    def signalled(self, number: int, _frame: FrameType | None) -> None:
        """Handles a signal, and forwards it to the job."""
        self._shut_down = True
        if self._is_acquiring:
            raise KeyboardInterrupt
        if self._job:
            self._job.groups.send(number)
        self._happened.set()

    def run(self, client: Client, prefix: str, name: str) -> int:
        """Runs the child under the lock. Returns the exit status."""
        parsed = self._parsed
        lock = client.lock(
            prefix,
            limit=parsed["n"],
            timeout_s=parsed["timeout"] or None,
            fail_fast=True,
            session_name=name,
            node_checks=["serfHealth"],
            monitor_retries=parsed["monitor-retry"],
            on_lost=self._happened.set,
        )
        self.say("Attempting lock acquisition")
        with ExitStack() as held:
            try:
                held.enter_context(lock)
                self._is_acquiring = False
            except KeyboardInterrupt, LockTimeoutError:
                raise CommandError(
                    "Shutdown triggered or timeout during lock acquisition"
                ) from None
            except CommandError as error:
                raise CommandError(f"Lock acquisition failed: {error}") from None
            status = self._child_status()
        with error_prefix("Lock cleanup failed"):
            is_unused = run_routine(client, delete_if_unused(layout_below(prefix, parsed["n"])))
        self.say("Cleanup succeeded" if is_unused else "Cleanup aborted, lock in use")
        return status if self._parsed["child-exit-code"] else 0

    def _child_status(self) -> int:
        parsed = self._parsed
        self.say("Starting handler")
        if parsed["pass-stdin"]:
            self.say("Stdin passed to handler process")
        try:
            job = self._job = Job(
                parsed.args[1:],
                shell=parsed["shell"],
                has_stdin=parsed["pass-stdin"],
                on_exit=self._happened.set,
            )
        except CommandError as error:
            err(str(error))
            self.say("Child terminated, releasing lock")
            return CHILD_FAILED
        with closing(job):
            self._happened.wait()
            self._job = None
            child = job.process
            if self._shut_down or child.returncode is None:
                self.say(
                    f"{'Shutdown triggered' if self._shut_down else 'Lock lost'}, killing child"
                )
                self._kill(job)
                return 0
            if child.returncode < 0:  # It has not finished, and its own children may still work.
                self._kill(job)
        if problem := exit_problem(child):
            err(f"Error running handler: {problem}")
        self.say("Child terminated, releasing lock")
        return CHILD_FAILED if child.returncode else 0

    def _kill(self, job: Job) -> None:
        self.say(f"Terminating child pid {job.process.pid}")
        if job.groups.terminate():
            self.say("Child terminated")
        else:
            self.say(f"Child did not exit after grace period of {KILL_GRACE_S}s")
            self.say(f"Killing child pid {job.process.pid}")
            job.groups.send(signal.SIGKILL)


@command(
    bool_flag("child-exit-code", "End with status 2 if the child fails."),
    int_flag("n", "How many may hold the lock at the same time.", 1),
    int_flag(
        "monitor-retry",
        "How often a failed check of the lock is repeated, once a second, before it counts as lost."
        " It is also lost after 15 s without a renewal of its session.",
        RETRIES,
    ),
    string_flag("name", "Name of the session. Default: a name with the child's command."),
    bool_flag("pass-stdin", "Pass standard input to the child."),
    bool_flag("shell", "Run the child in a shell: the one in SHELL, or /bin/sh.", True),
    duration_flag("timeout", "How long to wait for the lock. 0 means without limit.", 0.0),
    Flag(
        "try",
        "Deprecated, use -timeout.",
        parse_duration,
        0.0,
        value_name="duration",
        dest="timeout",
    ),
    bool_flag("verbose", "Print each step."),
    WAIT_FLAG,
    *API_FLAGS,
    usage="[options] prefix child...",
)
def run(parsed: Parsed) -> int:
    """Takes a lock, runs a command, and releases the lock. The lock is stored in keys
    below the prefix, which the token must be allowed to write.

    If the lock is lost, or this program is signalled or killed, the command and its
    children get SIGTERM, and SIGKILL 5 s later. A lost lock gives status 1. What a
    finished command leaves running stays. Ctrl-Z does not suspend the command.

    $ proconsul lock backup/lock ./backup.sh

    To run it on at most three machines at a time, after a wait of at most a minute:

    $ proconsul lock -n=3 -timeout=1m deploy/slots ./deploy.sh
    """
    if parsed["n"] <= 0:
        raise CommandError("Lock holder limit must be positive")
    if len(parsed.args) < 2:
        raise CommandError("Key prefix and child command must be specified")
    if parsed.args[1].startswith("-"):
        raise CommandError(f"{parsed.args[1]} is no command: put options before the prefix")
    if parsed["timeout"] < 0:
        raise CommandError("Timeout must be positive")
    if parsed["monitor-retry"] < 0:
        raise CommandError("Number for 'monitor-retry' must be >= 0")
    prefix = parsed.args[0].removeprefix("/")
    what = " ".join(parsed.args[1:])
    name = parsed["name"] or f"Consul lock for '{what}' at '{prefix}'"
    client = connect(parsed)
    retry = startup_retry(parsed)
    retry.call(lambda: node_name(client))
    retry.until(client.status.leader, "the servers to elect a leader")
    runner = _Runner(parsed)
    if parsed["n"] == 1:
        runner.say(f"Setting up lock at path: {prefix.rstrip('/')}/.lock")
    else:
        runner.say(f"Setting up semaphore (limit {parsed['n']}) at prefix: {prefix}")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # as by nohup
            signal.signal(number, runner.signalled)
    try:
        return runner.run(client.using(timeout_s=REQUEST_S), prefix, name)
    except LockLostError as error:
        raise CommandError(f"The command may not have finished, because {error}") from None
