"""`watch`: waits for changes, and runs a command for each (`command/watch`)."""

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import msgspec

from proconsul.cli.children import exit_problem, signals_forwarded, start
from proconsul.cli.command import API_FLAGS, command, connect, err, node_name, out_bytes
from proconsul.cli.startup_retry import WAIT_FLAG, startup_retry
from proconsul.client import ApiCall, Client
from proconsul.client.recipes.routine import is_worth_logging
from proconsul.client.recipes.sync import changes
from proconsul.client.recipes.watch import Watcher
from proconsul.client.settings import TIMEOUT_S
from proconsul.config.goflags import Parsed, bool_flag, parse_bool, string_flag, strings_flag
from proconsul.domain.api.watches import WatchError, WatchPlan, WatchProgress, parse_watch
from proconsul.domain.golang.json import to_json
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.goduration import format_duration
from proconsul.util.goquote import go_quote


def _watch(parsed: Parsed) -> WatchPlan:
    params: dict[str, Any] = {
        name: parsed[name]
        for name in ("type", "key", "prefix", "service", "state", "name", "filter")
        if parsed[name]
    }
    if parsed["tag"]:
        params["tag"] = parsed["tag"]
    if parsed["stale"]:
        params["stale"] = True
    if raw := parsed["passingonly"]:
        try:
            params["passingonly"] = parse_bool(raw)
        except ValueError:
            raise CommandError(
                "Failed to parse passingonly flag: strconv.ParseBool: parsing "
                f"{go_quote(raw)}: invalid syntax"
            ) from None
    try:
        watch = parse_watch(params)
    except WatchError as error:
        raise CommandError(str(error)) from None
    if watch.type.startswith(("connect_", "agent_")):
        raise CommandError(f"Type {watch.type} is not supported in the CLI tool")
    return watch


@command(
    string_flag(
        "type", "What to watch: key, keyprefix, services, nodes, service, checks or event."
    ),
    string_flag("key", "The key, for type key."),
    string_flag("prefix", "The prefix of keys, for type keyprefix."),
    string_flag("service", "The service, for types service and checks."),
    strings_flag("tag", "A tag that the service must have, for type service. May be repeated."),
    string_flag("passingonly", "With true, only healthy instances, for type service."),
    string_flag("state", "The state of checks, for type checks."),
    string_flag("name", "The name of events, for type event."),
    string_flag("filter", "A filter expression, for types services, nodes, service and checks."),
    bool_flag("shell", "Run the child in a shell: the one in SHELL, or /bin/sh.", True),
    WAIT_FLAG,
    *API_FLAGS,
    usage="[options] [child...]",
)
def run(parsed: Parsed) -> None:
    """Waits for changes of nodes, services, checks, keys or events. Each time it runs a
    command that gets the new state as JSON on its standard input, and its index in
    CONSUL_INDEX.

    $ proconsul watch -type=service -service=web ./update-proxy.sh
    $ proconsul watch -type=keyprefix -prefix=web/ ./reload.sh

    Without a command it prints the state once:

    $ proconsul watch -type=nodes
    """
    if not parsed["type"]:
        raise UsageError("Watch type must be specified")
    watch = _watch(parsed)
    client = connect(parsed)
    startup = startup_retry(parsed)
    startup.call(lambda: node_name(client))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    progress = WatchProgress(watch)
    try:
        for response, index in _responses(client, watch):
            is_news, state = progress.news(response, index)
            if not is_news:
                continue
            if not parsed.args:
                out_bytes(msgspec.json.format(to_json(state), indent=4))
                return
            _handle(parsed, state, index)
    except KeyboardInterrupt:
        return


def _responses(client: Client, watch: WatchPlan) -> Iterator[tuple[Any, int]]:
    """Yields the JSON and the index of each change. As in Consul, no error ends the watch."""

    def report(error: CommandError) -> None:
        if is_worth_logging(watcher.backoff):
            _report(watch, error, watcher.backoff.delay_s())

    read = ApiCall[Any]("GET", watch.path, watch.query, accepts=(404,), can_block=True)
    call = read.returning(lambda response: (response.json(), response.index))
    watcher = Watcher(call.with_timeout(TIMEOUT_S), time.monotonic, report)
    return changes(client, watcher)


def _report(watch: WatchPlan, error: CommandError, retry_s: float) -> None:
    retry = format_duration(round(retry_s, 1))
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S%z")
    err(
        f"{stamp} [ERROR] watch: Watch errored: type={watch.type} "
        f"error={go_quote(str(error))} retry={retry}"
    )


def _handle(parsed: Parsed, state: Any, index: int) -> None:
    """Runs the command with the new state on its standard input. Raises `CommandError`."""
    sys.stdout.flush()
    child = start(
        parsed.args,
        shell=parsed["shell"],
        environment={"CONSUL_INDEX": str(index)},
        stdin=subprocess.PIPE,
    )
    with signals_forwarded(child):
        child.communicate(to_json(state) + b"\n")
    if problem := exit_problem(child):
        raise CommandError(f"Error executing handler: {problem}")
