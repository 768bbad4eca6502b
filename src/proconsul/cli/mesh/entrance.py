"""`connect entrance`: the SSH server by which people reach services. It is in `mesh/entrance`."""

import asyncio
from contextlib import suppress
from pathlib import Path

import uvloop

from proconsul.cli.command import CLIENT_FLAGS, command, connect, load_file
from proconsul.cli.mesh.proxy_flags import parse_address
from proconsul.config.goflags import Flag, Parsed, string_flag
from proconsul.mesh.builtin_proxy.config import ANY_ADDRESS
from proconsul.settings.telemetry import Logging
from proconsul.telemetry import logs
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, os_reason
from proconsul.util.defaults import SSH_PORT
lazy from proconsul.mesh.entrance import process, ssh_library


@command(
    Flag("listen", f"The [host]:port of the entrance. Default: :{SSH_PORT}.", parse_address, None),
    string_flag("host-key-file", "The private Ed25519 key, in OpenSSH's format. Required."),
    string_flag("data-dir", "Where the record waits for the servers. Required."),
    *CLIENT_FLAGS,
)
def run(parsed: Parsed) -> None:
    """Runs the SSH entrance until a signal stops it. It forwards the connections of
    people who have an SSH key (`people add -ssh-key`) to services in the mesh, and
    records them. It needs the token of a machine with the role ssh.
    `proconsul setup -role ssh` runs it as a unit, so you rarely start it yourself.

    $ proconsul connect entrance -host-key-file host-key -data-dir data -token-file token
    """
    if parsed.args:
        raise UsageError("Should have no non-flag arguments.")
    for name in ("host-key-file", "data-dir"):
        if not parsed[name]:
            raise UsageError(f"-{name} is required")
    key_text = load_file(parsed["host-key-file"])
    with error_prefix(f"Cannot use {parsed['host-key-file']} as the host key"):
        host_key = ssh_library.read_host_key(key_text)
    host, port = parsed["listen"] or ("", SSH_PORT)
    address = host or ANY_ADDRESS, port
    settings = connect(parsed, as_root=False).settings
    logs.setup(Logging("INFO"))
    try:
        with suppress(asyncio.CancelledError):  # by a signal
            uvloop.run(process.run(address, host_key, Path(parsed["data-dir"]), settings))
    except OSError as error:
        raise CommandError(f"Cannot listen on {host_port(address)}: {os_reason(error)}") from None
