"""`setup` and `setup -join`: checks this machine, obtains its credentials, writes its files and starts it.

`agent.hcl` is written last, and its first line records the options. Until then, a repeated run writes
everything again. Afterwards `converge` applies changes. Only the state of `-from-snapshot` follows it.
"""

from __future__ import annotations

import shlex

from proconsul.cli.command import out
from proconsul.config.goflags import Parsed
from proconsul.config.load import load_config
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.setup import converge, credentials, files, services
from proconsul.host.setup.credentials import PENDING_KEY_FILE, has_raft_state
from proconsul.host.setup.spec import HOST_DNS, MachineSpec, make_plan
from proconsul.host.setup.upgrade import separate_users
from proconsul.host.texts import AGENT_FILE, FIRST_START_FILE
from proconsul.util import defaults
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE


def set_up(parsed: Parsed) -> None:
    """Raises `CommandError`, `ProconsulError`, `OSError`."""
    starts = not (parsed["dir"] or parsed["no-start"])
    if not parsed["dir"]:
        host.check_system(needs_systemd=starts)
    spec = make_plan(parsed)
    with host.locked(spec.config):
        # Another user may have created them since the spec was made.
        host.check_directories(spec.config, spec.directory)
        if spec.directory is None:
            separate_users()
        if _is_enrolled(spec):
            converge.converge(spec)
        else:
            _check_former_agent(spec, force=parsed["force"])
            _install(spec, parsed)
        (spec.config / PENDING_KEY_FILE).unlink(missing_ok=True)
        _add_sockets(spec)
        config = load_config(["-config-dir", str(spec.config)]).config
        if spec.directory is None:
            services.write_units(spec, config)
        if not starts:
            services.print_commands(spec, config)
        elif services.start(spec, config, parsed["wait"]):
            (spec.config / FIRST_START_FILE).unlink(missing_ok=True)
    _print_next_steps(spec)


def _add_sockets(spec: MachineSpec) -> None:
    if spec.directory is None:
        sockets.create_directories(has_gateway=GATEWAY in spec.roles)
    if not (sockets.write_setting(spec.config, spec.directory) and spec.saved):
        return
    if spec.directory is None and host.runs_systemd():
        units.stop(texts.AGENT_UNIT)
    else:
        out(
            "==> Envoys now use Unix sockets. Restart the agent, and then each Envoy with its new"
            " command. `proconsul services add NAME` prints that of a sidecar"
        )


def _print_next_steps(spec: MachineSpec) -> None:
    if spec.invitation and spec.invitation.domain != defaults.DOMAIN and HOST_DNS in spec.declined:
        out(f"==> To let the agent resolve all of {spec.invitation.domain} here, add -host-dns")
    if spec.snapshot:
        out(
            f"\n{spec.machine.name} has the state of the snapshot. Start the other machines of"
            f" {spec.datacenter}, invite\nthose that have lost their files, and check the result with"
            " `proconsul federation status`."
        )
    elif not (spec.invitation or spec.saved):
        token = spec.config / MANAGEMENT_TOKEN_FILE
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


def _is_enrolled(spec: MachineSpec) -> bool:
    """Returns True if the machine keeps its key. A new invitation for the same roles replaces the key."""
    saved = spec.saved
    if saved is None or not (
        _has_its_name(spec) and (spec.data / defaults.AGENT_CERT_FILE).exists()
    ):
        return False
    is_repeated = saved.origin == spec.stamp.origin
    if spec.snapshot:
        return is_repeated and has_raft_state(spec)
    return is_repeated or (saved.roles != spec.roles and not spec.starts_empty)


def _has_its_name(spec: MachineSpec) -> bool:
    saved = spec.saved
    return bool(saved and (saved.datacenter, saved.node) == (spec.datacenter, spec.machine.name))


def _check_former_agent(spec: MachineSpec, *, force: bool) -> None:
    """Raises `CommandError` unless the machine is new, or the same agent is invited or rebuilt."""
    if (spec.snapshot or spec.starts_empty) and has_raft_state(spec):
        raise CommandError(
            f"This server has state. If {spec.datacenter} has a leader, use `proconsul snapshot restore`."
            f" Otherwise follow docs/how-to/runbooks/lost-quorum.md, or move {spec.data / 'raft'} away"
        )
    has_state = (spec.data / "raft").exists()
    if not (has_state or (spec.config / AGENT_FILE).exists() or (spec.data / "node-id").exists()):
        if spec.via and not (spec.invitation or spec.snapshot):
            raise CommandError("-via has no effect on a first server: add -join, or leave it out")
        return
    anew = f"To start anew, stop the agent and move {spec.config} and {spec.data} away"
    if (saved := spec.saved) is None:
        raise CommandError(f"This machine has an agent that was set up in another way. {anew}")
    if not _has_its_name(spec):
        raise CommandError(
            f"This machine was set up with other options: {saved.options}. Its name and its datacenter"
            f" cannot change. {anew}"
        )
    if saved.origin == spec.stamp.origin and not spec.snapshot:
        raise CommandError(
            f"This machine was set up before, but has lost its certificate in {spec.data}. Bring it back"
            f" into {spec.datacenter} with -join and a new invitation, or with -from-snapshot if no"
            f" server has its state. {anew}"
        )
    if spec.invitation and spec.directory is None and units.state(texts.AGENT_UNIT) == "active":
        raise CommandError(
            f"{saved.node} already runs as a {' and '.join(saved.roles)}. To change that,"
            " name all its new roles with"
            " -role. To replace its key, first run `systemctl stop proconsul proconsul-gateway`"
        )
    if has_state and not (force or spec.snapshot) and not files.knows_the_ca(spec):
        raise CommandError(
            f"The invitation has another CA than this server, so {spec.data} may hold the state of another"
            f" cluster. {anew}. If the server only missed a rotation of the CA, add -force"
        )


def _install(spec: MachineSpec, parsed: Parsed) -> None:
    preview = files.preview_config(spec)
    files.check_can_run(spec, preview)
    rebuild = None
    if spec.snapshot:
        from proconsul.host.setup.from_snapshot import Rebuild

        rebuild = Rebuild(spec, parsed, preview)
        obtained = rebuild.prepare()
    elif spec.invitation is None:
        obtained = credentials.create(spec)
    else:
        obtained = credentials.redeem(spec, spec.invitation, preview.ports.serf_lan)
    spec.data.mkdir(mode=0o700, exist_ok=True)
    if spec.directory is None:
        host.create_users(has_gateway=GATEWAY in spec.roles)
    with host.as_owner(spec.directory):
        files.write_data(spec, obtained)
    files.write_secrets(spec, obtained)
    files.write_settings(spec, obtained.datacenter)
    if rebuild is not None:
        with host.as_owner(spec.directory):
            rebuild.write_state()
    out(
        f"==> Set up {spec.machine.name} ({spec.machine.address}) as a {' and '.join(spec.roles)} of"
        f" {spec.datacenter}, in {spec.config} and {spec.data}"
    )
    for name in services.added_services(spec.config) if obtained.is_new_machine else ():
        out(
            f"==> Warning: the token of {name} has ended with the old key. Run `proconsul"
            f" services add {name}`"
        )
