"""`operator raft recover`: makes this server the only voter of a new generation.

See docs/design/consensus.md.
"""

from pathlib import Path

from proconsul.cli.command import JSON_FLAG, columnize, command, out, out_result
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.operator import quorum_recovery as recovery
from proconsul.host.recovery import quorum
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.printable import printable


@command(
    string_flag("data-dir", "The data directory. Default: that of `setup`, or of the container."),
    DIR_FLAG,
    JSON_FLAG,
    bool_flag("dry-run", "Compare the servers' logs, and change nothing."),
    bool_flag("force", "Recover despite a leader, a quorum, a later log, or a stopped agent."),
)
def run(parsed: Parsed) -> None:
    """Gives up on the servers that a datacenter without a leader waits for. Writes that
    only they have are lost. Run it on one running server, as root or as the owner of
    its data. It needs no token. The server restarts as the only voter. All others
    then set their data aside and rejoin, also those that return later.

    $ proconsul operator raft recover -dry-run
    $ proconsul operator raft recover -data-dir=/opt/consul
    """
    if parsed.args or (parsed["data-dir"] and parsed["dir"]):
        raise UsageError("This command takes no arguments, and either -data-dir or -dir")
    with machine_errors("Error recovering the quorum"):
        data_dir = Path(parsed["data-dir"]) if parsed["data-dir"] else None
        machine, directory = quorum.locate(directory_of(parsed), data_dir)
        response = quorum.request_recovery(
            directory, is_forced=parsed["force"], is_dry_run=parsed["dry-run"]
        )
        if response:
            _show(response)
        else:
            out(
                "==> A recovery loses all writes that this server lacks. No other server was asked."
            )
        if parsed["dry-run"]:
            out("==> Nothing was changed.")
        elif machine and machine.has_units:
            missing = quorum.restart(machine, directory, response.others if response else ())
            out(
                f"==> {machine.config.datacenter} has a leader. The other servers rejoin by themselves."
            )
            if missing:
                names = printable(", ".join(row.name for row in missing))
                out(f"==> It still waits for {names}. A recovery there would replace this one.")
        else:
            out(
                "==> The agent exits, and recovers at its next start. Start it, unless a supervisor does."
            )
    out_result(parsed, {"DryRun": parsed["dry-run"], "Servers": _servers(response)})


def _servers(response: recovery.RecoveryResponse | None) -> list[dict[str, object]]:
    """Returns the JSON of the compared servers, with this one first. A silent server has only a name."""
    if response is None:
        return []
    rows: list[dict[str, object]] = [
        {"Name": row.name, "Disk": row.disk, "Term": row.position[0], "Index": row.position[1]}
        for row in (response.own, *response.others)
    ]
    return rows + [{"Name": name} for name in response.silent]


def _show(response: recovery.RecoveryResponse) -> None:
    """Prints the servers and what is at stake. Raises `CommandError` for a refusal."""
    own = response.own
    rows = [["Server", "Disk", "Term", "Index"]]
    rows += ([row.name, row.disk, *map(str, row.position)] for row in (own, *response.others))
    rows += ([name, "no response", "-", "-"] for name in response.silent)
    out(columnize([list(map(printable, row)) for row in rows]))
    if response.refusal:
        raise CommandError(f"Nothing was changed, because {printable(response.refusal)}")
    out(
        f"==> A recovery keeps the log of {printable(own.name)} up to index {own.last_index}. Later writes"
        " are lost, even if they were acknowledged. Writes that had failed may take effect."
    )
    if response.silent:
        names = printable(", ".join(response.silent))
        out(
            f"==> Such writes may be on {names}, which must not run while cut off from this server."
        )
