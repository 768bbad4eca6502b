"""`connect dial`: standard input and output as one connection of the mesh, as for OpenSSH's ProxyCommand."""

import asyncio
import logging
import sys

from proconsul.cli.command import CLIENT_FLAGS, DATACENTER_FLAG, command, connect, err
from proconsul.cli.mesh.renewed_token import renewed_token
from proconsul.config.goflags import Parsed, duration_flag, string_flag
from proconsul.mesh.builtin_proxy.dialer import CONNECT_TIMEOUT_S
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.builtin_proxy.single_call import SingleCall
from proconsul.util.command_errors import UsageError

_STANDARD_FILES = (0, 1)


@command(
    string_flag("service", "The caller's name, which intentions allow or deny. Required."),
    duration_flag("timeout", "The time limit for each attempt to connect.", CONNECT_TIMEOUT_S),
    DATACENTER_FLAG,
    *CLIENT_FLAGS,
    usage="-service CALLER [options] SERVICE[.DATACENTER][/PORT]",
)
def run(parsed: Parsed) -> None:
    """Connects standard input and output to a service in any datacenter, through the
    mesh. The token needs service:write on the caller's name, which need not be
    registered, or a role of `people add` that dials as that name. Each direction
    ends on its own, but an HTTP request first gets its response. Errors go to
    standard error. A person's call ends once she has no valid token,
    but goes on if she signs in again before that.

    $ proconsul connect dial -service admin ssh.shop7

    With these lines in ~/.ssh/config, `ssh shop7` and Ansible reach every shop:

        Host shop*
          ProxyCommand proconsul connect dial -service admin ssh.%h

    A call to a device goes to its first port, unless you name another:

    $ proconsul connect dial -service admin hmi.shop7/5900

    Calls fail over like those of an upstream, unless you name the datacenter. If
    the name of the service has a dot, give the datacenter with -datacenter.
    """
    if len(parsed.args) != 1:
        raise UsageError("Name one service, such as ssh.shop7")
    if not parsed["service"]:
        raise UsageError("-service is required: it is the caller's name in intentions")
    if parsed["token-file"] == "-":
        raise UsageError("-token-file cannot be -, because standard input goes to the service")
    if sys.stdin is None or sys.stdout is None:  # Our own sockets would get their descriptors.
        raise UsageError("Standard input and output must be open. Use /dev/null for none")
    if parsed["timeout"] <= 0:
        raise UsageError("-timeout must be positive")
    try:
        callee = CalledService.parse(parsed.args[0], parsed["datacenter"])
    except ValueError as error:
        raise UsageError(str(error)) from None
    logging.getLogger("proconsul").addHandler(logging.NullHandler())
    call = SingleCall(
        source=parsed["service"],
        settings=connect(parsed).settings,
        files=_STANDARD_FILES,
        warn=err,
        read_secret=lambda: renewed_token(parsed),
    )
    asyncio.run(call.run(callee, parsed["timeout"]))
