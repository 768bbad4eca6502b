"""The flags of `setup`, and the choice between its three modes."""

import re

from proconsul.cli.command import JSON_FLAG, command, confirms, err, out
from proconsul.cli.snapshot.keys import DECRYPT_FLAG
from proconsul.config.goflags import (
    Parsed,
    bool_flag,
    duration_flag,
    int_flag,
    string_flag,
    strings_flag,
)
from proconsul.domain.enrolment.invitations import LINE_PREFIX
from proconsul.domain.operator.restore import RESTORE
from proconsul.runtime import portable
from proconsul.util.command_errors import CommandError, os_reason
from proconsul.util.defaults import DATACENTER, SSH_PORT
from proconsul.util.errors import ProconsulError
lazy from proconsul.cli.setup import own_ca, this_machine
lazy from proconsul.host.changes.executor import Executor

_FOR_OTHER_MACHINES = {"server", "client", "output"}


@command(
    string_flag(
        "join",
        "The invitation: - for standard input, @FILE, or the line itself, which other users of"
        " this machine can then see.",
    ),
    strings_flag(
        "role",
        "server, gateway, edge, ssh or client. Repeat it for a machine with several roles. Default: the"
        " machine's present roles and the invitation's only role, or server on a first machine.",
    ),
    bool_flag(
        "read-replica",
        "Make this server a read replica, which has no vote. -read-replica=false makes it a voter again.",
    ),
    string_flag(
        "from-snapshot",
        "FILE or s3://BUCKET/KEY. Makes this machine the first server of a datacenter whose servers"
        " have all lost their state, with the state of that snapshot.",
    ),
    DECRYPT_FLAG,
    string_flag(
        "access",
        "With -from-snapshot, restore accepts that tokens and intentions return that were deleted after"
        " the snapshot. Without a terminal, a primary needs it if there are other datacenters, and"
        " a secondary if it had local tokens or auth methods.",
    ),
    bool_flag(
        "start-empty",
        "With -join, replace the lost servers of a secondary although there is no snapshot.",
    ),
    bool_flag(
        "host-dns",
        "Let systemd-resolved ask the agent for its domain. -host-dns=false declines. If an invitation"
        " has a domain other than consul, you have to give this option.",
        True,
    ),
    bool_flag("snapshots", "Let a server save hourly snapshots. -snapshots=false declines.", True),
    string_flag(
        "node", "Name of this machine. Default: the one that it replaces, or its host name."
    ),
    string_flag(
        "address",
        "IP address at which the datacenter's other agents reach this machine. Default: its"
        " private address.",
    ),
    string_flag(
        "wan-address",
        "HOST or HOST:PORT at which other datacenters reach this gateway. Default: -address, and"
        " port 8443. The gateway listens at 8443, and also at PORT if that is free.",
    ),
    int_flag("ssh-port", f"The port of the SSH entrance. Default: its present one, or {SSH_PORT}."),
    string_flag(
        "device-networks",
        "The networks, separated by commas, outside which this machine serves no declared device, or none."
        " They only narrow those of the centre. Default: the present ones, or else all.",
    ),
    string_flag(
        "http-proxy",
        "The HTTP proxy through which this machine reaches other datacenters: http://HOST:PORT, @FILE"
        " with a URL that may have USER:PASSWORD, env for HTTPS_PROXY, or none to remove it.",
    ),
    strings_flag(
        "via",
        "HOST:PORT of a server (8300) or of a primary's gateway, to try besides those in the"
        " invitation. With -from-snapshot, DATACENTER=HOST:PORT of a surviving gateway. Without either,"
        " the new address of a server that this machine has lost. May be repeated.",
    ),
    string_flag(
        "dir",
        "Write config/ and data/ into this directory, for the current user. Implies -no-start.",
    ),
    bool_flag(
        "dry-run",
        "Print the steps that the command would take, and change nothing. It contacts no other agent, and"
        " does not use the invitation.",
    ),
    bool_flag("no-start", "Print the commands to run, and start no unit."),
    duration_flag("wait", "How long to wait until the machine works. 0 does not wait.", 120.0),
    string_flag("datacenter", "Name of the datacenter. An invitation brings its own.", DATACENTER),
    strings_flag("server", "Name and IP address of a server, as s1=10.0.0.1. May be repeated."),
    strings_flag("client", "Name and IP address of a client agent. May be repeated."),
    string_flag("output", "Directory for the files of -server. Default: the datacenter's name."),
    bool_flag(
        "force",
        "With -server, replace configuration and unit files that differ, but no keys, tokens or"
        " certificates. With -join, keep a server's data although the invitation has another CA."
        " With -from-snapshot, go on although no other datacenter accepts this server. With"
        " -http-proxy, go on although no gateway responds through it.",
    ),
    JSON_FLAG,
)
def run(parsed: Parsed) -> None:
    r"""Sets this machine up and starts it: a configuration with TLS, ACLs and gossip
    encryption, keys, a user and systemd units. Run it as root. If it was
    interrupted, repeat it.

    On the first server of the first datacenter:

    $ proconsul setup

    On every other machine, with the line that "proconsul federation invite" prints:

    $ proconsul setup -join - -role server
    $ proconsul setup -join @invitation.txt -role gateway -wan-address 192.0.2.5

    On a machine that is set up, it changes what you name, and keeps the rest. Other
    roles need an invitation, or the management token:

    $ proconsul setup -wan-address 192.0.2.6
    $ proconsul setup -role server -role gateway

    If only an HTTP proxy leads out of the site, give it to each server and gateway:

    $ proconsul setup -join - -role server -role gateway -http-proxy @proxy.txt

    An edge serves web sites at the ports 80 and 443, and an SSH entrance lets people
    reach services. Named alone, these roles are added to the present ones. To remove
    one, name those that remain, with client if no server or gateway remains:

    $ proconsul setup -role edge
    $ proconsul setup -role ssh -ssh-port 2200

    To see the steps of any of these commands without taking them, add -dry-run.

    On one server of a datacenter whose servers have all lost their state:

    $ proconsul setup -from-snapshot backup.snap

    Without root and systemd, it writes into one directory and prints what to run:

    $ proconsul setup -dir proconsul -role server -role gateway

    With -server, you hold the CA yourself. The command then only writes a directory
    for each machine, which you copy there. It keeps files that exist, so you can
    repeat it with more machines, or after deleting a certificate and its key:

    $ proconsul setup -server s1=10.0.0.1 -server s2=10.0.0.2 -server s3=10.0.0.3 \
        -client web1=10.0.0.11
    """
    _check_flags(parsed)
    if not _FOR_OTHER_MACHINES & parsed.given.keys():
        portable.require_linux("Setting a machine up")
    executor = Executor(report=out, warn=err, is_dry_run=parsed["dry-run"], confirms=confirms)
    try:
        if _FOR_OTHER_MACHINES & parsed.given.keys():
            own_ca.run(parsed, executor)
        else:
            this_machine.run(parsed, executor)
    except ProconsulError as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        raise CommandError(
            f"{error.filename or 'Setup failed'}: {os_reason(error)}. Correct this, and repeat the command"
        ) from None


def _check_flags(parsed: Parsed) -> None:
    given = {
        name: value for name, value in parsed.given.items() if name not in {"dry-run", "format"}
    }
    # Errors quote values, which must not reveal a misplaced invitation or the second half of one.
    others = [parsed.args, *(value for name, value in given.items() if name != "join")]
    if LINE_PREFIX in str(others) or (parsed.args and "join" in given):
        raise CommandError("Unexpected arguments: give the invitation as one word after -join")
    if parsed.args and "http-proxy" in given:
        raise CommandError("Unexpected arguments: give the proxy as one word after -http-proxy")
    if parsed.args:
        raise CommandError(f"Unexpected arguments: {' '.join(parsed.args)}")
    # An unset shell variable must not turn a join into a new federation.
    if empty := [name for name, value in given.items() if value == ""]:
        raise CommandError(f"-{empty[0]} is empty: give it a value")
    if not re.fullmatch(r"[a-z0-9_-]{1,63}", datacenter := parsed["datacenter"]):
        raise CommandError(
            f'-datacenter "{datacenter}" may have up to 63 lower-case letters, digits, - and _ only'
        )
    if for_others := _FOR_OTHER_MACHINES & given.keys():
        if wrong := given.keys() - for_others - {"datacenter", "force"}:
            raise CommandError(
                f"-{min(wrong)} sets this machine up, but -{min(for_others)} writes files for others:"
                " leave one of them out"
            )
    elif "force" in given and not given.keys() & {"join", "from-snapshot", "http-proxy"}:
        raise CommandError("-force has no effect on a first server: add -join, or leave it out")
    if "decrypt-with" in given and "from-snapshot" not in given:
        raise CommandError("-decrypt-with needs -from-snapshot")
    if "access" in given and ("from-snapshot" not in given or parsed["access"] != RESTORE):
        raise CommandError(
            f"-access needs -from-snapshot, and can only be {RESTORE}: this server has no access to keep"
        )
    if parsed["decrypt-with"] == parsed["join"] == "-":
        raise CommandError(
            "-join and -decrypt-with cannot both read standard input: use -join @FILE"
        )
    if parsed["start-empty"] and ("join" not in given or "from-snapshot" in given):
        raise CommandError("-start-empty needs -join, and excludes -from-snapshot")
