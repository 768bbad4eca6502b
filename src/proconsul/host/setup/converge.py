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
from proconsul.host.setup.spec import MachineSpec, written_settings
from proconsul.host.stamp import Stamp
from proconsul.host.texts import AGENT_FILE, AGENT_UNIT, Datacenter
from proconsul.server.standing import disk
from proconsul.settings.agent import AgentConfig
from proconsul.util import defaults
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError


def converge(spec: MachineSpec) -> None:
    """Raises `CommandError`, `ProconsulError`, `OSError`. After a refusal, the machine is as it was."""
    saved = spec.saved
    preview = files.preview_config(spec)
    datacenter = _written_datacenter(spec)
    assert saved is not None
    edits = _edited_settings(spec, saved, datacenter)
    if spec.via and not (spec.invitation or spec.snapshot):
        servers = (host_port((address, preview.ports.serf_lan)) for address, _ in spec.via)
        datacenter = replace(
            datacenter, retry_join=tuple(dict.fromkeys((*servers, *datacenter.retry_join)))
        )
    is_current = host.read(spec.config / AGENT_FILE).partition("\n")[2] == spec.agent_config(
        datacenter
    )
    if saved == spec.stamp and (is_current or (edits and datacenter == _written_datacenter(spec))):
        out(f"==> Kept the files in {spec.config}, which an earlier run wrote")
        return
    if edits:
        raise CommandError(
            f"Your changes of {', '.join(edits)} in {spec.config / AGENT_FILE} would be lost: move them"
            " to local.hcl beside it, and repeat the command"
        )
    files.check_can_run(spec, preview, running=saved.roles)
    if spec.directory is None:
        host.create_users(has_gateway=GATEWAY in spec.roles)
    if saved.roles != spec.roles:
        datacenter = _change_roles(spec, saved, preview)
    elif not is_current and spec.directory is None:
        units.stop(AGENT_UNIT)
    files.write_settings(spec, datacenter)
    out(f"==> {saved.node} is now a {' and '.join(spec.roles)} at {spec.machine.address}")
    if spec.directory or not host.runs_systemd():
        out("==> Stop its agent and its gateway, if they still run with the old settings")


def _written_datacenter(spec: MachineSpec) -> Datacenter:
    written = written_settings(spec.config)
    return Datacenter(
        spec.datacenter,
        written.get("primary_datacenter", spec.datacenter),
        tuple(written.get("retry_join", ())),
        written.get("bootstrap_expect", 0),
        tuple(written.get("primary_gateways", ())),
        written.get("domain", defaults.DOMAIN),
    )


def _edited_settings(spec: MachineSpec, saved: Stamp, datacenter: Datacenter) -> list[str]:
    """Returns the keys in `agent.hcl` that `setup` has not written, and would not take over."""
    earlier = replace(
        spec, machine=replace(spec.machine, is_server=SERVER in saved.roles), declined=()
    )
    with tempfile.TemporaryDirectory() as directory:
        (draft := Path(directory, AGENT_FILE)).write_text(
            earlier.agent_config(datacenter), encoding="utf-8"
        )
        ours, found = (
            dict(_leaves(source.tree))
            for source in read_paths([str(draft), str(spec.config / AGENT_FILE)], "", [])
        )
    return sorted(key for key in found.keys() - {"bind_addr"} if found[key] != ours.get(key))


def _leaves(tree: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in tree.items():
        if isinstance(value, Mapping):
            yield from _leaves(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _change_roles(spec: MachineSpec, saved: Stamp, preview: AgentConfig) -> Datacenter:
    invitation = spec.invitation or _invite(spec, saved)
    if not spec.invitation:
        domains = (preview.domain, _written_datacenter(spec).domain)
        require_valid("the invitation", {"domain": invitation.domain in domains})
    obtained = credentials.change_roles(spec, invitation, preview.ports.serf_lan)
    if spec.directory is None:
        units.stop(texts.GATEWAY_UNIT)
        units.stop(AGENT_UNIT)
    with host.as_owner(spec.directory):
        files.write_data(spec, obtained)
        if SERVER not in spec.roles:
            if (spec.data / "raft").exists():
                disk.set_aside(spec.data / "raft")
            for path in spec.data.glob("serf/remote.*"):
                path.unlink()
        if GATEWAY in saved.roles and GATEWAY not in spec.roles:
            delete_service(spec.data, GATEWAY_SERVICE)
    files.write_secrets(spec, obtained)
    if SERVER in saved.roles and SERVER not in spec.roles:
        out(
            f"==> The server's state is now in {spec.data}/raft{disk.SET_ASIDE}*. It has the federation's"
            " secrets, as do its snapshots and any tokens/management: delete them, or move them away"
        )
    return obtained.datacenter


def _invite(spec: MachineSpec, saved: Stamp) -> InvitationLine:
    """Invites the machine with the operator's token, if there is one."""
    roles = [role for role in spec.roles if role not in saved.roles] or ["client"]
    body = {"Datacenter": spec.datacenter, "Roles": roles, "Uses": 1, "TTL": "5m"}
    reason = ""
    machine = Installed.load(spec.directory)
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
        f" `proconsul federation invite {options}-uses 1 {spec.datacenter}` where you"
        " have the management token, and"
        " repeat this command with -join -"
    )
