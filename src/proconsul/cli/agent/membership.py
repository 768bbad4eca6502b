"""`join`, `leave`, `force-leave` and `reload`: commands that the agent executes itself."""

from proconsul.cli.command import CLIENT_FLAGS, command, connect, connect_to_own_agent, err, out
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix


@command(
    bool_flag("wan", "Join a server to a server of another datacenter."),
    *CLIENT_FLAGS,
    usage="[options] address ...",
)
def join(parsed: Parsed) -> None:
    """Makes a running agent join the cluster that one of the addresses belongs to. To
    join at every start, set retry_join in the configuration.

    $ proconsul join 10.0.0.1 10.0.0.2
    """
    if not parsed.args:
        raise UsageError("At least one address to join must be specified.")
    client = connect(parsed)
    joined = 0
    for address in parsed.args:
        try:
            client.agent.join(address, wan=parsed["wan"])
            joined += 1
        except CommandError as error:
            err(f"Error joining address '{address}': {error}")
    if not joined:
        raise CommandError("Failed to join any nodes.")
    out(f"Successfully joined cluster by contacting {joined} nodes.")


@command(*CLIENT_FLAGS)
def leave(parsed: Parsed) -> None:
    """Makes the agent leave its cluster and stop. A server also leaves the quorum, so stop
    it with a signal instead if you only want to restart it.

    $ proconsul leave
    """
    if parsed.args:
        raise UsageError(f"Error found unexpected args: [{' '.join(parsed.args)}]")
    with error_prefix("Error leaving"):
        connect_to_own_agent(parsed).agent.leave()
    out("Graceful leave complete")


@command(
    bool_flag("prune", "Remove the member from the list altogether."),
    bool_flag("wan", "Change only the pool of all datacenters' servers."),
    *CLIENT_FLAGS,
    usage="[options] name",
)
def force_leave(parsed: Parsed) -> None:
    """Marks a failed member as "left", so that nobody tries to reach it any more. A
    member that is alive joins again by itself.

    $ proconsul force-leave n3

    To remove it from the list of members immediately:

    $ proconsul force-leave -prune n3

    For a failed server of another datacenter, run this against a server:

    $ proconsul force-leave -wan s1.dc2
    """
    if len(parsed.args) != 1:
        raise UsageError("A single node name must be specified to force leave.")
    with error_prefix("Error force leaving"):
        connect(parsed).agent.force_leave(parsed.args[0], prune=parsed["prune"], wan=parsed["wan"])


@command(*CLIENT_FLAGS, usage="")
def reload(parsed: Parsed) -> None:
    """Makes the agent read its configuration and certificates again, as SIGHUP does.
    Its log names the changes that need a restart.

    $ proconsul reload
    """
    with error_prefix("Error reloading"):
        connect_to_own_agent(parsed).agent.reload()
    out("Configuration reload triggered")
