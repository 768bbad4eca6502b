"""Checks that a machine can run as planned, and writes its credentials and its configuration."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Collection
from pathlib import Path

from proconsul.agent import tokens as agent_tokens
from proconsul.cluster import membership_file, tls_files
from proconsul.config.load import load_config
from proconsul.domain.enrolment.machines import GATEWAY, SERVER
from proconsul.domain.federation.generations import latest_lineage
from proconsul.domain.federation.token_ledger import token_hash
from proconsul.enrolment.token_recovery import token_file
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.setup.credentials import Credentials, new_token
from proconsul.host.setup.spec import GATEWAY_PORT, MachineSpec
from proconsul.host.texts import AGENT_FILE, FIRST_START_FILE, SECRETS_FILE
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.pki.pins import pinned_roots
from proconsul.runtime import atomic_file
from proconsul.settings.agent import AgentConfig
from proconsul.util import defaults
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE

RECOVERY_TOKEN_FILE = "tokens/recovery"


def knows_the_ca(spec: MachineSpec) -> bool:
    """Returns True if the machine trusts a root of its invitation."""
    with host.as_owner(spec.directory):
        bundle = host.read(spec.data / defaults.AGENT_CA_FILE)
    return bool(spec.invitation and pinned_roots(bundle, spec.invitation.pins))


def preview_config(spec: MachineSpec) -> AgentConfig:
    """Returns the agent's future settings together with the operator's files, which may change ports."""
    primary = spec.invitation.primary_datacenter if spec.invitation else spec.datacenter
    text = texts.agent_config(spec.machine, texts.Datacenter(spec.datacenter, primary), spec.data)
    with tempfile.TemporaryDirectory() as directory:
        draft = Path(directory, AGENT_FILE)
        draft.write_text(text, encoding="utf-8")
        paths = {path.name: path for path in (*spec.config.iterdir(), draft)}
        names = sorted(paths.keys() - {SECRETS_FILE, FIRST_START_FILE})
        flags = [
            f"-config-file={paths[name]}" for name in names if name.endswith((".hcl", ".json"))
        ]
        config = load_config(flags, to_run_here=False).config
    planned = (spec.datacenter, spec.machine.name, spec.machine.is_server, str(spec.data))
    if (config.datacenter, config.node_name, config.server, config.data_dir) != planned:
        raise CommandError(
            f"A file in {spec.config} changes datacenter, node_name, server or data_dir: remove that"
            " setting, and use the options of this command"
        )
    return config


def check_can_run(spec: MachineSpec, config: AgentConfig, running: Collection[str] = ()) -> None:
    """Finds the usual reasons for a failed start. The ports of the `running` roles may be in use."""
    if not (config.addresses.http and config.addresses.grpc):
        raise CommandError(
            f"A file in {spec.config} disables ports.http or ports.grpc: remove that setting"
        )
    ports = [] if running else [config.ports.serf_lan]
    if config.server and SERVER not in running:
        ports += [config.ports.server, config.ports.serf_wan]
    if spec.wan_address and GATEWAY not in running:
        find_envoy()
        ports.append(GATEWAY_PORT)
    local = (
        () if running else (*config.addresses.http, *config.addresses.grpc, *config.addresses.dns)
    )
    for address in (*((spec.machine.address, port) for port in ports), *local):
        if not isinstance(address, str):
            host.check_port(address)


def write_data(spec: MachineSpec, obtained: Credentials) -> None:
    """Writes the credentials into the data directory. Call it as the directory's owner."""
    # Files of an earlier enrolment would override the new credentials.
    stale = [defaults.BOOTSTRAP_ONCE_FILE]
    if obtained.is_new_machine:
        stale.append(agent_tokens.FILE)
    if not knows_the_ca(spec):
        stale += [tls_files.FIRST_CA_FILE]
    for name in stale:
        (spec.data / name).unlink(missing_ok=True)
    obtained.write_certificate(spec.data)
    old = token_file.OwnTokens() if obtained.is_new_machine else token_file.read(spec.data)
    ended = set(old.secrets.values()).difference(obtained.tokens.values())
    retired = (*old.retired, *sorted(map(token_hash, ended)))
    token_file.write(spec.data, token_file.OwnTokens(dict(obtained.tokens), retired))
    # `encrypt` holds one key, but there are several during a rotation.
    for pool in ("local", "remote") if spec.machine.is_server else ("local",):
        atomic_file.write(spec.data / "serf" / f"{pool}.keyring", json.dumps(obtained.gossip_keys))
    if obtained.is_first_server:
        atomic_file.write(spec.data / defaults.BOOTSTRAP_ONCE_FILE, _planned_generation(spec))


def _planned_generation(spec: MachineSpec) -> str:
    """It is fixed now, so that a copy of this disk that starts later cannot supersede the cluster."""
    if not spec.starts_empty:
        return ""
    parent = latest_lineage(membership_file.read(spec.data), spec.datacenter)
    return str(parent.successor("", 0, time.time_ns() // 1_000_000).generation)


def write_for_service(spec: MachineSpec, name: str, text: str) -> None:
    """Writes a file of the configuration that the agent may read."""
    atomic_file.write(spec.config / name, text, 0o600 if spec.directory else 0o640)


def write_secrets(spec: MachineSpec, obtained: Credentials) -> None:
    """Writes the tokens and the gossip key into the configuration directory."""
    (spec.config / "tokens").mkdir(exist_ok=True)
    (spec.config / "tokens").chmod(spec.config.stat().st_mode)
    if management := obtained.management_token:
        atomic_file.write(spec.config / MANAGEMENT_TOKEN_FILE, management + "\n")
    if management and not spec.snapshot:
        write_for_service(
            spec, FIRST_START_FILE, texts.first_start_config(management, obtained.tokens)
        )
    else:
        (spec.config / FIRST_START_FILE).unlink(missing_ok=True)
    kept = "" if obtained.is_new_machine else host.read(spec.config / RECOVERY_TOKEN_FILE).strip()
    tokens = {**obtained.tokens, "agent_recovery": kept or new_token()}
    atomic_file.write(spec.config / RECOVERY_TOKEN_FILE, tokens["agent_recovery"] + "\n")
    if GATEWAY in tokens:
        write_for_service(spec, texts.GATEWAY_TOKEN_FILE, tokens.pop(GATEWAY) + "\n")
        if spec.directory is None:
            host.share_gateway_token()
    else:
        (spec.config / texts.GATEWAY_TOKEN_FILE).unlink(missing_ok=True)
    write_for_service(spec, SECRETS_FILE, texts.secrets_config(obtained.gossip_keys[0], tokens))


def write_settings(spec: MachineSpec, datacenter: texts.Datacenter) -> None:
    """Writes `agent.hcl`, whose stamp marks the work as done."""
    write_for_service(spec, AGENT_FILE, f"{spec.stamp.line}\n{spec.agent_config(datacenter)}")
