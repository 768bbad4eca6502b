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
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.setup import converge, credentials, files, services, sockets
from proconsul.host.setup.credentials import PENDING_KEY_FILE, has_raft_state
from proconsul.host.setup.spec import HOST_DNS, Plan, make_plan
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
    plan = make_plan(parsed)
    with host.locked(plan.config):
        # Another user may have created them since the plan was made.
        host.check_directories(plan.config, plan.directory)
        if plan.directory is None:
            separate_users()
        if _is_enrolled(plan):
            converge.converge(plan)
        else:
            _check_former_agent(plan, force=parsed["force"])
            _install(plan, parsed)
        (plan.config / PENDING_KEY_FILE).unlink(missing_ok=True)
        _add_sockets(plan)
        config = load_config(["-config-dir", str(plan.config)]).config
        if plan.directory is None:
            services.write_units(plan, config)
        if not starts:
            services.print_commands(plan, config)
        elif services.start(plan, config, parsed["wait"]):
            (plan.config / FIRST_START_FILE).unlink(missing_ok=True)
    _print_next_steps(plan)


def _add_sockets(plan: Plan) -> None:
    if plan.directory is None:
        sockets.create_directories(has_gateway=GATEWAY in plan.roles)
    if not (sockets.write_setting(plan.config, plan.directory) and plan.saved):
        return
    if plan.directory is None and host.runs_systemd():
        units.stop(texts.AGENT_UNIT)
    else:
        out(
            "==> Envoys now use Unix sockets. Restart the agent, and then each Envoy with its new"
            " command. `proconsul services add NAME` prints that of a sidecar"
        )


def _print_next_steps(plan: Plan) -> None:
    if plan.invitation and plan.invitation.domain != defaults.DOMAIN and HOST_DNS in plan.declined:
        out(f"==> To let the agent resolve all of {plan.invitation.domain} here, add -host-dns")
    if plan.snapshot:
        out(
            f"\n{plan.machine.name} has the state of the snapshot. Start the other machines of"
            f" {plan.datacenter}, invite\nthose that have lost their files, and check the result with"
            " `proconsul federation status`."
        )
    elif not (plan.invitation or plan.saved):
        token = plan.config / MANAGEMENT_TOKEN_FILE
        export = (
            f"    export CONSUL_HTTP_TOKEN=$(cat {shlex.quote(str(token))})\n"
            if plan.directory
            else ""
        )
        out(
            f"\nThe token in {token} may do everything. Keep a copy in a safe place.\n"
            "To add servers and gateways:\n\n"
            f"{export}    proconsul federation invite {plan.datacenter}"
        )


def _is_enrolled(plan: Plan) -> bool:
    """Returns True if the machine keeps its key. A new invitation for the same roles replaces the key."""
    saved = plan.saved
    if saved is None or not (
        _has_its_name(plan) and (plan.data / defaults.AGENT_CERT_FILE).exists()
    ):
        return False
    is_repeated = saved.origin == plan.stamp.origin
    if plan.snapshot:
        return is_repeated and has_raft_state(plan)
    return is_repeated or (saved.roles != plan.roles and not plan.starts_empty)


def _has_its_name(plan: Plan) -> bool:
    saved = plan.saved
    return bool(saved and (saved.datacenter, saved.node) == (plan.datacenter, plan.machine.name))


def _check_former_agent(plan: Plan, *, force: bool) -> None:
    """Raises `CommandError` unless the machine is new, or the same agent is invited or rebuilt."""
    if (plan.snapshot or plan.starts_empty) and has_raft_state(plan):
        raise CommandError(
            f"This server has state. If {plan.datacenter} has a leader, use `proconsul snapshot restore`."
            f" Otherwise follow docs/how-to/runbooks/lost-quorum.md, or move {plan.data / 'raft'} away"
        )
    has_state = (plan.data / "raft").exists()
    if not (has_state or (plan.config / AGENT_FILE).exists() or (plan.data / "node-id").exists()):
        if plan.via and not (plan.invitation or plan.snapshot):
            raise CommandError("-via has no effect on a first server: add -join, or leave it out")
        return
    anew = f"To start anew, stop the agent and move {plan.config} and {plan.data} away"
    if (saved := plan.saved) is None:
        raise CommandError(f"This machine has an agent that was set up in another way. {anew}")
    if not _has_its_name(plan):
        raise CommandError(
            f"This machine was set up with other options: {saved.options}. Its name and its datacenter"
            f" cannot change. {anew}"
        )
    if saved.origin == plan.stamp.origin and not plan.snapshot:
        raise CommandError(
            f"This machine was set up before, but has lost its certificate in {plan.data}. Bring it back"
            f" into {plan.datacenter} with -join and a new invitation, or with -from-snapshot if no"
            f" server has its state. {anew}"
        )
    if plan.invitation and plan.directory is None and units.state(texts.AGENT_UNIT) == "active":
        raise CommandError(
            f"{saved.node} already runs as a {' and '.join(saved.roles)}. To change that,"
            " name all its new roles with"
            " -role. To replace its key, first run `systemctl stop proconsul proconsul-gateway`"
        )
    if has_state and not (force or plan.snapshot) and not files.knows_the_ca(plan):
        raise CommandError(
            f"The invitation has another CA than this server, so {plan.data} may hold the state of another"
            f" cluster. {anew}. If the server only missed a rotation of the CA, add -force"
        )


def _install(plan: Plan, parsed: Parsed) -> None:
    preview = files.preview_config(plan)
    files.check_can_run(plan, preview)
    rebuild = None
    if plan.snapshot:
        from proconsul.host.setup.from_snapshot import Rebuild

        rebuild = Rebuild(plan, parsed, preview)
        obtained = rebuild.prepare()
    elif plan.invitation is None:
        obtained = credentials.create(plan)
    else:
        obtained = credentials.redeem(plan, plan.invitation, preview.ports.serf_lan)
    plan.data.mkdir(mode=0o700, exist_ok=True)
    if plan.directory is None:
        host.create_users(has_gateway=GATEWAY in plan.roles)
    with host.as_owner(plan.directory):
        files.write_data(plan, obtained)
    files.write_secrets(plan, obtained)
    files.write_settings(plan, obtained.datacenter)
    if rebuild is not None:
        with host.as_owner(plan.directory):
            rebuild.write_state()
    out(
        f"==> Set up {plan.machine.name} ({plan.machine.address}) as a {' and '.join(plan.roles)} of"
        f" {plan.datacenter}, in {plan.config} and {plan.data}"
    )
    for name in services.added_services(plan.config) if obtained.is_new_machine else ():
        out(
            f"==> Warning: the token of {name} has ended with the old key. Run `proconsul"
            f" services add {name}`"
        )
