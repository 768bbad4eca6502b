"""`federation follow-primary`: lets a secondary copy a primary datacenter that was built anew."""

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.config.goflags import Parsed
from proconsul.util.command_errors import error_prefix


@command(JSON_FLAG, *CLIENT_FLAGS)
def follow(parsed: Parsed) -> None:
    """A secondary datacenter stops replicating when another cluster answers as its primary,
    for example one that lost its data. This command accepts that cluster. The intentions,
    config entries, policies, roles, global tokens and CA of the agent's datacenter are then
    REPLACED by those of the new primary. It needs operator = "write".

    Do not run it if you will restore the primary: replication then continues by itself.

    $ proconsul snapshot save before.snap
    $ proconsul federation follow-primary
    """
    with error_prefix("Error following the primary datacenter"):
        result = connect(parsed).federation.follow_primary()
    text = (
        "This datacenter now follows the new primary. Check it with `proconsul federation status`"
        " and, if ACLs are enabled, a token of the new primary."
        if result.changed
        else "This datacenter already follows the cluster that answers as its primary."
    )
    out_result(parsed, result.raw, text)
