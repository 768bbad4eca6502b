"""`info`: the agent's statistics."""

from proconsul.cli.command import CLIENT_FLAGS, command, connect, out
from proconsul.config.goflags import Parsed
from proconsul.util.command_errors import CommandError, error_prefix


@command(*CLIENT_FLAGS)
def run(parsed: Parsed) -> None:
    """Prints the agent's statistics: versions, Raft, gossip, and the process itself.

    $ proconsul info
    """
    with error_prefix("Error querying agent"):
        stats = connect(parsed).agent.info().stats
    if not stats:
        raise CommandError("Agent response did not contain 'Stats' key")
    for key, values in sorted(stats.items()):
        out(f"{key}:")
        for name, value in sorted(values.items()):
            out(f"\t{name} = {value}")
