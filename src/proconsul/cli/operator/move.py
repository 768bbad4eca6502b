"""`operator raft move`: hands a stopped server's vote to a copy of its data directory.

See docs/design/consensus.md.
"""

from pathlib import Path

from proconsul.cli.command import JSON_FLAG, command, out, out_result
from proconsul.cli.machine.support import machine_errors
from proconsul.config.goflags import Parsed, string_flag
from proconsul.host.recovery import moving
from proconsul.util.command_errors import UsageError


@command(
    string_flag("from", "The data directory that the server has used so far."),
    string_flag("to", "A complete copy of it, which was made after the server stopped."),
    string_flag("request", "With only -from: the code that -to has printed on the new machine."),
    string_flag("receipt", "With only -to: the code that -from has printed on the old machine."),
    JSON_FLAG,
)
def run(parsed: Parsed) -> None:
    """Hands the vote of a stopped server to a copy of its data directory. Without this, a
    copy does not vote until it has heard from the other servers. The old directory
    never starts again. If the copy is on another machine, begin there with only -to.

    $ proconsul operator raft move -from=/var/lib/proconsul -to=/mnt/new/proconsul
    $ proconsul operator raft move -to=/var/lib/proconsul
    """
    given = {name for name in ("from", "to", "request", "receipt") if parsed[name]}
    forms = {"from", "to"}, {"to"}, {"from", "request"}, {"to", "receipt"}
    if parsed.args or given not in forms:
        raise UsageError(
            "Give -from and -to. If the copy is on another machine, begin there with only -to, and run"
            " the command that it prints"
        )
    source = Path(parsed["from"])
    copy = Path(parsed["to"])
    with machine_errors("Error moving the vote"):
        if "request" in given:
            receipt = moving.release_vote(source, parsed["request"])
            out(f"==> {source} is retired. On the new machine, run this with the copy's path:")
            out(f"    proconsul operator raft move -to=DIRECTORY -receipt={receipt}")
            out_result(parsed, {"Receipt": receipt})
        elif given == {"to"}:
            request = moving.request_vote(copy)
            out("==> Nothing was changed yet. On the old machine, run this with its data_dir:")
            out(f"    proconsul operator raft move -from=DIRECTORY -request={request}")
            out_result(parsed, {"Request": request})
        else:
            receipt = parsed["receipt"] or moving.release_vote(source, moving.request_vote(copy))
            moving.accept_vote(copy, receipt)
            out(f"==> {copy} has the vote. Start the server with it, and erase the old directory.")
            out_result(parsed, {"Directory": str(copy)})
