"""`setup` and `setup -join`: checks this machine, obtains its credentials, writes its files and starts it.

`agent.hcl` is written last, and its first line records the options. Until then, a repeated run writes
everything again. Afterwards it only starts the services. Only the state of `-from-snapshot` follows it.
"""

from __future__ import annotations

import json
import shlex
import tempfile
from pathlib import Path

from proconsul.agent import tokens as agent_tokens
from proconsul.cli.command import out
from proconsul.cli.errors import CommandError
from proconsul.cli.mesh.envoy.bootstrap import find_envoy
from proconsul.cli.setup import credentials, host, services, texts
from proconsul.cli.setup.credentials import PENDING_KEY_FILE, Credentials, new_token
from proconsul.cli.setup.plan import GATEWAY_PORT, Plan, make_plan
from proconsul.cli.setup.texts import AGENT_FILE, FIRST_START_FILE, SECRETS_FILE
from proconsul.cli.setup.upgrade import upgrade
from proconsul.cluster import tls_files
from proconsul.config.goflags import Parsed
from proconsul.config.load import load_config
from proconsul.domain.enrolment.invitations import ID_CHARS, hash_secret
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.enrolment.token_recovery import token_file
from proconsul.pki.pins import pinned_roots
from proconsul.runtime import atomic_file
from proconsul.settings.agent import AgentConfig
from proconsul.util import defaults

MANAGEMENT_TOKEN_FILE, RECOVERY_TOKEN_FILE = "tokens/management", "tokens/recovery"
_STAMP = "# Written by proconsul setup "


def set_up(parsed: Parsed) -> None:
    """Raises `CommandError`, `ProconsulError`, `OSError`."""
    starts = not (parsed["dir"] or parsed["no-start"])
    if not parsed["dir"]:
        host.check_system(needs_systemd=starts)
    plan = make_plan(parsed)
    with host.locked(plan.config):
        if plan.directory is None:
            upgrade()
        if _is_written(plan):
            out(f"==> Kept the files in {plan.config}, which an earlier run wrote")
        else:
            _check_former_agent(plan, force=parsed["force"])
            _install(plan, parsed)
        (plan.config / PENDING_KEY_FILE).unlink(missing_ok=True)
        config = load_config(["-config-dir", str(plan.config)]).config
        if not starts:
            services.print_commands(plan, config)
        elif services.start(plan, config, parsed["wait"]):
            (plan.config / FIRST_START_FILE).unlink(missing_ok=True)
    if plan.snapshot:
        out(
            f"\n{plan.machine.name} has the state of the snapshot. Start the other machines of"
            f" {plan.datacenter}, invite\nthose that have lost their files, and check the result with"
            " `proconsul federation status`."
        )
    elif plan.invitation is None and (token := plan.config / MANAGEMENT_TOKEN_FILE).exists():
        out(
            f"\nThe token in {token} may do everything. Keep a copy in a safe place.\n"
            "To add servers and gateways:\n\n"
            f"    export CONSUL_HTTP_TOKEN=$(cat {shlex.quote(str(token))})\n"
            f"    proconsul federation invite {plan.datacenter}"
        )


def _stamp(plan: Plan) -> str:
    line = plan.invitation
    origin = f"invitation {hash_secret(line.secret)[:ID_CHARS]}" if line else "first server"
    if plan.snapshot:
        origin += f" from the snapshot {json.dumps(plan.snapshot)}"
    return f"{_STAMP}{plan.identity_flags()} {plan.address_flags()} ({origin})"


def _saved_stamp(plan: Plan) -> str:
    lines = _read(plan.config / AGENT_FILE).splitlines()
    return next((line for line in lines if line.startswith(_STAMP)), "")


def _read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""


def _is_written(plan: Plan) -> bool:
    has_files = (
        _saved_stamp(plan) == _stamp(plan) and (plan.data / defaults.AGENT_CERT_FILE).exists()
    )
    return has_files and (not plan.snapshot or _has_raft_state(plan))


def _has_raft_state(plan: Plan) -> bool:
    from proconsul.cli.setup.saved_state import has_raft_state

    if not (plan.data / "raft").exists():
        return False
    with host.as_owner(plan.directory):
        return has_raft_state(plan.data)


def _check_former_agent(plan: Plan, *, force: bool) -> None:
    """Raises `CommandError` unless the machine is new, or the same agent is invited or rebuilt."""
    if plan.snapshot and _has_raft_state(plan):
        raise CommandError(
            f"This server has state. If {plan.datacenter} has a leader, use `proconsul snapshot restore`."
            f" Otherwise stop all its servers, and move {plan.data / 'raft'} away on each"
        )
    has_state = (plan.data / "raft").exists()
    if not (has_state or (plan.config / AGENT_FILE).exists() or (plan.data / "node-id").exists()):
        return
    anew = f"To start anew, stop the agent and move {plan.config} and {plan.data} away"
    if not (saved := _saved_stamp(plan)):
        raise CommandError(f"This machine has an agent that was set up in another way. {anew}")
    if saved == _stamp(plan) and not plan.snapshot:
        raise CommandError(
            f"This machine was set up before, but has lost its certificate in {plan.data}. Bring it back"
            f" into {plan.datacenter} with -join and a new invitation, or with -from-snapshot if no"
            f" server has its state. {anew}"
        )
    is_same = saved.startswith(f"{_STAMP}{plan.identity_flags()} -address ")
    if not (is_same and (plan.invitation or plan.snapshot)):
        raise CommandError(
            f"This machine was set up with other options: {saved.removeprefix(_STAMP)}. Repeat those,"
            f" or edit its files. {anew}"
        )
    if has_state and not (force or plan.snapshot) and not _knows_the_ca(plan):
        raise CommandError(
            f"The invitation has another CA than this server, so {plan.data} may hold the state of another"
            f" cluster. {anew}. If the server only missed a rotation of the CA, add -force"
        )


def _knows_the_ca(plan: Plan) -> bool:
    bundle = _read(plan.data / defaults.AGENT_CA_FILE)
    return bool(plan.invitation and pinned_roots(bundle, plan.invitation.pins))


def _install(plan: Plan, parsed: Parsed) -> None:
    host.check_private(plan.config)
    if plan.directory and plan.data.exists():
        host.check_private(plan.data)
    preview = _preview_config(plan)
    _check_can_run(plan, preview)
    rebuild = None
    if plan.snapshot:
        from proconsul.cli.setup.from_snapshot import Rebuild

        rebuild = Rebuild(plan, parsed, preview)
        obtained = rebuild.prepare()
    elif plan.invitation is None:
        obtained = credentials.create(plan)
    else:
        obtained = credentials.redeem(plan, plan.invitation, preview.ports.serf_lan)
    plan.data.mkdir(mode=0o700, exist_ok=True)
    if plan.directory is None:
        host.create_users(has_gateway=GATEWAY in plan.roles)
        services.write_units(plan, preview)
    with host.as_owner(plan.directory):
        _write_data(plan, obtained)
    _write_config(plan, obtained)
    if rebuild is not None:
        with host.as_owner(plan.directory):
            rebuild.write_state()
    out(
        f"==> Set up {plan.machine.name} ({plan.machine.address}) as a {' and '.join(plan.roles)} of"
        f" {plan.datacenter}, in {plan.config} and {plan.data}"
    )


def _preview_config(plan: Plan) -> AgentConfig:
    """Returns the agent's future settings together with the operator's files, which may change ports."""
    primary = plan.invitation.primary_datacenter if plan.invitation else plan.datacenter
    text = texts.agent_config(plan.machine, texts.Datacenter(plan.datacenter, primary), plan.data)
    with tempfile.TemporaryDirectory() as directory:
        draft = Path(directory, AGENT_FILE)
        draft.write_text(text, encoding="utf-8")
        paths = {path.name: path for path in (*plan.config.iterdir(), draft)}
        names = sorted(paths.keys() - {SECRETS_FILE, FIRST_START_FILE})
        flags = [
            f"-config-file={paths[name]}" for name in names if name.endswith((".hcl", ".json"))
        ]
        config = load_config(flags, to_run_here=False).config
    planned = (plan.datacenter, plan.machine.name, plan.machine.is_server, str(plan.data))
    if (config.datacenter, config.node_name, config.server, config.data_dir) != planned:
        raise CommandError(
            f"A file in {plan.config} changes datacenter, node_name, server or data_dir: remove that"
            " setting, and use the options of this command"
        )
    return config


def _check_can_run(plan: Plan, config: AgentConfig) -> None:
    """Finds the usual reasons for a failed start before the invitation is used."""
    if not (config.addresses.http and config.addresses.grpc):
        raise CommandError(
            f"A file in {plan.config} disables ports.http or ports.grpc: remove that setting"
        )
    for name, addresses in (("http", config.addresses.http), ("grpc", config.addresses.grpc)):
        has_only_sockets = all(isinstance(address, str) for address in addresses)
        if has_only_sockets and plan.wan_address and plan.directory is None:
            raise CommandError(
                f"The gateway's user cannot open the agent's Unix sockets: add 127.0.0.1 to addresses.{name}"
            )
    ports = [config.ports.serf_lan]
    if config.server:
        ports += [config.ports.server, config.ports.serf_wan]
    if plan.wan_address:
        find_envoy()
        ports.append(GATEWAY_PORT)
    local = (*config.addresses.http, *config.addresses.grpc, *config.addresses.dns)
    for address in (*((plan.machine.address, port) for port in ports), *local):
        if not isinstance(address, str):
            host.check_port(address)


def _write_data(plan: Plan, obtained: Credentials) -> None:
    # Files of an earlier enrolment would override the new credentials.
    stale = [defaults.BOOTSTRAP_ONCE_FILE]
    if obtained.is_new_machine:
        stale.append(agent_tokens.FILE)
    if not _knows_the_ca(plan):
        stale += [tls_files.FIRST_CA_FILE]
    for name in stale:
        (plan.data / name).unlink(missing_ok=True)
    obtained.write_certificate(plan.data)
    retired = () if obtained.is_new_machine else token_file.read(plan.data).retired
    token_file.write(plan.data, token_file.OwnTokens(dict(obtained.tokens), retired))
    # `encrypt` holds one key, but there are several during a rotation.
    for pool in ("local", "remote") if plan.machine.is_server else ("local",):
        atomic_file.write(plan.data / "serf" / f"{pool}.keyring", json.dumps(obtained.gossip_keys))
    if obtained.is_first_server:
        atomic_file.write(plan.data / defaults.BOOTSTRAP_ONCE_FILE, "")


def _write_config(plan: Plan, obtained: Credentials) -> None:
    def write_for_service(name: str, text: str) -> None:
        atomic_file.write(plan.config / name, text, 0o600 if plan.directory else 0o640)

    (plan.config / "tokens").mkdir(exist_ok=True)
    (plan.config / "tokens").chmod(plan.config.stat().st_mode)
    if management := obtained.management_token:
        atomic_file.write(plan.config / MANAGEMENT_TOKEN_FILE, management + "\n")
    if management and not plan.snapshot:
        write_for_service(FIRST_START_FILE, texts.first_start_config(management, obtained.tokens))
    else:
        (plan.config / FIRST_START_FILE).unlink(missing_ok=True)
    tokens = {**obtained.tokens, "agent_recovery": new_token()}
    atomic_file.write(plan.config / RECOVERY_TOKEN_FILE, tokens["agent_recovery"] + "\n")
    if GATEWAY in tokens:
        write_for_service(texts.GATEWAY_TOKEN_FILE, tokens.pop(GATEWAY) + "\n")
        if plan.directory is None:
            host.share_gateway_token()
    write_for_service(SECRETS_FILE, texts.secrets_config(obtained.gossip_keys[0], tokens))
    settings = texts.agent_config(plan.machine, obtained.datacenter, plan.data)
    write_for_service(AGENT_FILE, f"{_stamp(plan)}\n{settings}")
