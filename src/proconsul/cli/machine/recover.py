"""`acl recover`: gives root on a server a management token."""

from proconsul.cli.command import JSON_FLAG, command, out, out_result
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.config.goflags import Parsed
from proconsul.host.installed import Installed
from proconsul.host.recovery.token import recover_management_token
from proconsul.util.command_errors import UsageError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE


@command(JSON_FLAG, DIR_FLAG)
def recover(parsed: Parsed) -> None:
    """Creates a management token, and saves it in /etc/proconsul/tokens/management. Run
    it as root on a server of any datacenter. In a branch, the token is a local one.
    If the primary cannot create one, it saves this server's copy of an existing token.
    The system's log and the audit log record it.

    $ proconsul acl recover
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with machine_errors("Error recovering a token"):
        machine = Installed.load(directory_of(parsed))
        accessor = recover_management_token(machine, out)
    path = machine.folder / MANAGEMENT_TOKEN_FILE
    document = {"AccessorID": accessor, "File": str(path)}
    out_result(parsed, document, f"==> Saved the management token {accessor} in {path}")
    out("==> Earlier tokens stay valid. Review them with `proconsul acl token list`")
