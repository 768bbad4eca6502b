"""`setup` on a machine that is enrolled: changes its addresses, roles and options (ADR 42).

The agent is stopped before its files change, and the caller starts it. So a repeated run also finishes an
interrupted restart.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from proconsul.agent.services.persisted import delete_service
from proconsul.cli.command import out
from proconsul.client import ApiError
from proconsul.config.sources import read_paths
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import GATEWAY, GATEWAY_SERVICE, SERVER
from proconsul.domain.enrolment.syntax import require_valid
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.installed import Installed
from proconsul.host.setup import credentials, files
from proconsul.host.setup.spec import Plan, written_settings
from proconsul.host.stamp import Stamp
from proconsul.host.texts import AGENT_FILE, AGENT_UNIT, Datacenter
from proconsul.server.standing import disk
from proconsul.settings.agent import AgentConfig
from proconsul.util import defaults
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError


def converge(plan: Plan) -> None:
    """Raises `CommandError`, `ProconsulError`, `OSError`. After a refusal, the machine is as it was."""
    saved = plan.saved
    preview = files.preview_config(plan)
    datacenter = _written_datacenter(plan)
    assert saved is not None
    edits = _edited_settings(plan, saved, datacenter)
    if plan.via and not (plan.invitation or plan.snapshot):
        servers = (host_port((address, preview.ports.serf_lan)) for address, _ in plan.via)
        datacenter = replace(
            datacenter, retry_join=tuple(dict.fromkeys((*servers, *datacenter.retry_join)))
        )
    is_current = host.read(plan.config / AGENT_FILE).partition("\n")[2] == plan.agent_config(
        datacenter
    )
    if saved == plan.stamp and (is_current or (edits and datacenter == _written_datacenter(plan))):
        out(f"==> Kept the files in {plan.config}, which an earlier run wrote")
        return
    if edits:
        raise CommandError(
            f"Your changes of {', '.join(edits)} in {plan.config / AGENT_FILE} would be lost: move them"
            " to local.hcl beside it, and repeat the command"
        )
    files.check_can_run(plan, preview, running=saved.roles)
    if plan.directory is None:
        host.create_users(has_gateway=GATEWAY in plan.roles)
    if saved.roles != plan.roles:
        datacenter = _change_roles(plan, saved, preview)
    elif not is_current and plan.directory is None:
        units.stop(AGENT_UNIT)
    files.write_settings(plan, datacenter)
    out(f"==> {saved.node} is now a {' and '.join(plan.roles)} at {plan.machine.address}")
    if plan.directory or not host.runs_systemd():
        out("==> Stop its agent and its gateway, if they still run with the old settings")


def _written_datacenter(plan: Plan) -> Datacenter:
    written = written_settings(plan.config)
    return Datacenter(
        plan.datacenter,
        written.get("primary_datacenter", plan.datacenter),
        tuple(written.get("retry_join", ())),
        written.get("bootstrap_expect", 0),
        tuple(written.get("primary_gateways", ())),
        written.get("domain", defaults.DOMAIN),
    )


def _edited_settings(plan: Plan, saved: Stamp, datacenter: Datacenter) -> list[str]:
    """Returns the keys in `agent.hcl` that `setup` has not written, and would not take over."""
    earlier = replace(
        plan, machine=replace(plan.machine, is_server=SERVER in saved.roles), declined=()
    )
    with tempfile.TemporaryDirectory() as directory:
        (draft := Path(directory, AGENT_FILE)).write_text(
            earlier.agent_config(datacenter), encoding="utf-8"
        )
        ours, found = (
            dict(_leaves(source.tree))
            for source in read_paths([str(draft), str(plan.config / AGENT_FILE)], "", [])
        )
    return sorted(key for key in found.keys() - {"bind_addr"} if found[key] != ours.get(key))


def _leaves(tree: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in tree.items():
        if isinstance(value, Mapping):
            yield from _leaves(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _change_roles(plan: Plan, saved: Stamp, preview: AgentConfig) -> Datacenter:
    invitation = plan.invitation or _invite(plan, saved)
    if not plan.invitation:
        domains = (preview.domain, _written_datacenter(plan).domain)
        require_valid("the invitation", {"domain": invitation.domain in domains})
    obtained = credentials.change_roles(plan, invitation, preview.ports.serf_lan)
    if plan.directory is None:
        units.stop(texts.GATEWAY_UNIT)
        units.stop(AGENT_UNIT)
    with host.as_owner(plan.directory):
        files.write_data(plan, obtained)
        if SERVER not in plan.roles:
            if (plan.data / "raft").exists():
                disk.set_aside(plan.data / "raft")
            for path in plan.data.glob("serf/remote.*"):
                path.unlink()
        if GATEWAY in saved.roles and GATEWAY not in plan.roles:
            delete_service(plan.data, GATEWAY_SERVICE)
    files.write_secrets(plan, obtained)
    if SERVER in saved.roles and SERVER not in plan.roles:
        out(
            f"==> The server's state is now in {plan.data}/raft{disk.SET_ASIDE}*. It has the federation's"
            " secrets, as do its snapshots and any tokens/management: delete them, or move them away"
        )
    return obtained.datacenter


def _invite(plan: Plan, saved: Stamp) -> InvitationLine:
    """Invites the machine with the operator's token, if there is one."""
    roles = [role for role in plan.roles if role not in saved.roles] or ["client"]
    body = {"Datacenter": plan.datacenter, "Roles": roles, "Uses": 1, "TTL": "5m"}
    reason = ""
    machine = Installed.load(plan.directory)
    try:
        if token := machine.operator_token():
            created = machine.client(token).put_json("/v1/operator/federation/invitation", body)
            return InvitationLine.parse(json.loads(created)["Line"])
    except ApiError as error:
        reason = f"{error}\n"
    options = "".join(f"-role {role} " for role in roles)
    raise CommandError(
        f"{reason}{saved.node} is a {' and '.join(saved.roles)}, and needs an operator's"
        " consent to change that. Run"
        f" `proconsul federation invite {options}-uses 1 {plan.datacenter}` where you"
        " have the management token, and"
        " repeat this command with -join -"
    )
