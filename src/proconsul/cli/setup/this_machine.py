"""Turns the flags of `setup` into options for this machine, and prints what the operator does next."""

import shlex

from proconsul.cli.command import out, out_result
from proconsul.cli.machine.support import directory_of
from proconsul.cli.setup.http_proxy import read_proxy_url
from proconsul.cli.setup.invitation import read_invitation
from proconsul.cli.setup.takeover import plan_takeover
from proconsul.cli.snapshot.keys import read_identities
from proconsul.config.goflags import Parsed
from proconsul.domain.enrolment.machines import EDGE
from proconsul.enrolment.declarations import missing_file
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.changes.executor import Executor
from proconsul.host.entrance import host_key
from proconsul.host.setup.options import SetupOptions
from proconsul.host.setup.spec import HOST_DNS, SNAPSHOTS, MachineSpec
from proconsul.host.setup.this_machine import SetupResult, set_up
from proconsul.util import defaults
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE


def run(parsed: Parsed, executor: Executor) -> None:
    """Sets this machine up. Raises `CommandError`, `ProconsulError`, `OSError`."""
    if result := set_up(options_from(parsed), executor, plan_takeover):
        if not result.spec.starts_units:
            _print_commands(result)
        _print_next_steps(result)
    out_result(parsed, _document(result) if result else {"DryRun": True, "Steps": executor.steps})


def _document(result: SetupResult) -> dict[str, object]:
    """`Commands` has what another service manager must run. It is empty if the units were started."""
    spec = result.spec
    commands = (
        result.agent_command(),
        result.gateway_command(),
        result.edge_command(),
        result.ssh_command(),
    )
    return {
        "DryRun": False,
        "Datacenter": spec.datacenter,
        "Node": spec.machine.name,
        "Roles": spec.roles,
        "Directory": str(spec.config),
        "FirstRun": result.is_first_run,
        "SSHHostKey": host_key.fingerprint(spec.ssh_host_key_file) if spec.ssh_port else "",
        "Commands": [] if spec.starts_units else list(filter(None, commands)),
    }


def options_from(parsed: Parsed) -> SetupOptions:
    """Returns the operator's choices. It does not read the invitation yet."""
    source = parsed["join"]
    return SetupOptions(
        directory=directory_of(parsed),
        node=parsed["node"],
        datacenter=parsed.given.get("datacenter", ""),
        roles=[role for text in parsed["role"] for role in text.split(",")],
        address=parsed["address"],
        wan_address=parsed["wan-address"],
        ssh_port=parsed.given.get("ssh-port"),
        device_networks=parsed["device-networks"],
        proxy_url=read_proxy_url(parsed["http-proxy"]),
        read_invitation=(lambda: read_invitation(source)) if source else None,
        via=parsed["via"],
        snapshot=parsed["from-snapshot"],
        snapshot_identities=read_identities(parsed),
        restores_access=bool(parsed["access"]),
        host_dns=parsed.given.get(HOST_DNS),
        saves_snapshots=parsed.given.get(SNAPSHOTS),
        is_read_replica=parsed.given.get("read-replica"),
        starts_empty=parsed["start-empty"],
        is_forced=parsed["force"],
        starts_units=not (parsed["dir"] or parsed["no-start"]),
        wait_s=parsed["wait"],
    )


def _print_commands(result: SetupResult) -> None:
    """Prints what a service manager has to run."""
    user = "" if result.spec.directory else f" as the user {texts.USER}"
    out(f"==> Nothing was started. Run this{user}, and keep it running:\n")
    out(f"    {shlex.join(result.agent_command())}")
    for command, advice in (
        (result.gateway_command(), texts.GATEWAY_BY_HAND),
        (result.edge_command(), texts.EDGE_BY_HAND),
        (result.ssh_command(), texts.SSH_BY_HAND),
    ):
        if command is None:
            continue
        if result.spec.directory is None:
            out(f"\n{advice}:\n")
        out(f"    {shlex.join(command)}")


def _print_inherited(spec: MachineSpec) -> None:
    """Shows the services that a snapshot has passed on, since no invitation has shown them."""
    with host.as_owner(spec.directory):
        services = missing_file.read(spec.data)
    if services:
        out(
            "==> `proconsul services restore` adds these services of the snapshot. The old machine has"
            " declared them, so check them if it was stolen:"
        )
    for service in services or ():
        out(f"    {service.describe()}")


def _print_next_steps(result: SetupResult) -> None:
    spec = result.spec
    token = spec.config / MANAGEMENT_TOKEN_FILE
    if spec.invitation and spec.invitation.domain != defaults.DOMAIN and HOST_DNS in spec.declined:
        out(f"==> To let the agent resolve all of {spec.invitation.domain} here, add -host-dns")
    if spec.invitation and spec.invitation.node:
        option = f" -dir {shlex.quote(str(spec.directory))}" if spec.directory else ""
        out(
            f"==> To bring the services of its predecessor back, run `proconsul services restore{option}`"
        )
    if spec.snapshot and not spec.invitation:
        _print_inherited(spec)
    if EDGE in spec.roles:
        out(
            "\nLet the internet reach this machine at the TCP ports 80 and 443, and point a host name"
            " at it.\nThen, with the management token:\n\n"
            "    proconsul services publish SERVICE -host NAME"
        )
    if spec.ssh_port:
        out(
            f"\nLet people reach this machine at the TCP port {spec.ssh_port}. To admit one, run this"
            " with the management token:\n\n    proconsul people add -identity IDENTITY -ssh-key FILE NAME"
        )
    if spec.snapshot:
        out(
            f"\n{spec.machine.name} has the state of the snapshot. Start the other machines of"
            f" {spec.datacenter}, invite\nthose that have lost their files, and check the result with"
            " `proconsul federation status`.\nYour own tokens that were deleted after the snapshot work"
            " again: review `proconsul acl token list`."
        )
    elif result.is_first_run and spec.invitation and token.exists():
        out(f"\nThe token in {token} may do everything in {spec.datacenter}.")
    elif result.is_first_run and not spec.invitation:
        export = (
            f"    export CONSUL_HTTP_TOKEN=$(cat {shlex.quote(str(token))})\n"
            if spec.directory
            else ""
        )
        out(
            f"\nThe token in {token} may do everything. Keep a copy in a safe place.\n"
            "To add servers and gateways:\n\n"
            f"{export}    proconsul federation invite {spec.datacenter}"
        )
