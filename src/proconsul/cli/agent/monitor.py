"""`monitor`: streams an agent's log (`command/monitor`)."""

from proconsul.cli.command import CLIENT_FLAGS, command, connect, out
from proconsul.client import calls
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import CommandError


@command(
    string_flag("log-level", "The lowest level that is shown.", "INFO"),
    bool_flag("log-json", "Print one JSON object per line."),
    *CLIENT_FLAGS,
)
def run(parsed: Parsed) -> int:
    """Prints new lines of the agent's log until it is interrupted. The level does not
    depend on the level of the agent's own log.

    $ proconsul monitor -log-level=debug
    """
    log = calls.agent.monitor(loglevel=parsed["log-level"], logjson=parsed["log-json"])
    try:
        for line in connect(parsed).lines(log):
            out(line or " ")
    except KeyboardInterrupt:
        return 0
    except CommandError as error:
        what = "JSON monitor" if parsed["log-json"] else "monitor"
        raise CommandError(f"Error starting {what}: {error}") from None
    out()
    out(
        "Remote side ended the monitor! This usually means that the\n"
        "remote side has exited or crashed."
    )
    return 1
