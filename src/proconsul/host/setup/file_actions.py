"""The actions that write or delete an agent's credentials, settings and state.

The agent could plant links in its data directory, so root works there as the agent's user.
"""

import json
import time
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import override

from proconsul.agent.services.persisted import delete_service
from proconsul.cluster import membership_file
from proconsul.domain.enrolment.machines import (
    EDGE,
    GATEWAY,
    MANAGEMENT,
    PROCESS_ROLES,
    SSH,
)
from proconsul.domain.federation.generations import latest_lineage
from proconsul.enrolment.declarations import missing_file
from proconsul.enrolment.token_recovery import token_file
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.credentials import Credentials, new_token
from proconsul.host.setup.observation import RAFT_DIRECTORY
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.unit_roles import UnitRole
from proconsul.runtime import atomic_file
from proconsul.server.standing import disk
from proconsul.util import defaults


@dataclass(frozen=True)
class DeleteData(HostAction):
    spec: MachineSpec
    pattern: str
    """A glob, relative to the data directory."""

    @override
    def describe(self) -> str:
        return f"Delete {self.spec.data / self.pattern}"

    @override
    def apply(self, executor: Executor) -> None:
        with host.as_owner(self.spec.directory):
            for path in self.spec.data.glob(self.pattern):
                path.unlink()


@dataclass(frozen=True)
class StopIfTokenChanges(HostAction):
    """Stops a unit whose token an enrolment has replaced. Otherwise it keeps its calls."""

    spec: MachineSpec
    role: UnitRole

    @override
    def describe(self) -> str:
        return f"Stop the unit {self.role.unit} if it gets another token"

    @override
    def apply(self, executor: Executor) -> None:
        present = host.read(self.spec.config / self.role.token_file).strip()
        if present != executor.credentials.tokens[self.role.name]:
            units.stop(self.role.unit)


@dataclass(frozen=True)
class DeleteGatewayRegistration(HostAction):
    spec: MachineSpec
    service: str

    @override
    def describe(self) -> str:
        return f"Delete the service {self.service} and its check from {self.spec.data}"

    @override
    def apply(self, executor: Executor) -> None:
        with host.as_owner(self.spec.directory):
            delete_service(self.spec.data, self.service)


@dataclass(frozen=True)
class SetRaftStateAside(HostAction):
    """Takes Raft's directory out of use. Only an operator deletes it (docs/design/consensus.md)."""

    spec: MachineSpec

    @override
    def describe(self) -> str:
        return f"Rename {self.spec.data / RAFT_DIRECTORY} to {RAFT_DIRECTORY}{disk.SET_ASIDE}TIME"

    @override
    def apply(self, executor: Executor) -> None:
        with host.as_owner(self.spec.directory):
            disk.set_aside(self.spec.data / RAFT_DIRECTORY)


@dataclass(frozen=True)
class WriteRaftState(HostAction):
    spec: MachineSpec

    @override
    def describe(self) -> str:
        return f"Write the snapshot's state to {self.spec.data / RAFT_DIRECTORY}, as its only voter"

    @override
    def apply(self, executor: Executor) -> None:
        assert executor.credentials.write_state, "RebuildFromSnapshot comes earlier in the plan"
        with host.as_owner(self.spec.directory):
            executor.credentials.write_state()


@dataclass(frozen=True)
class WriteIdentity(HostAction):
    spec: MachineSpec
    keeps_key: bool

    @override
    def describe(self) -> str:
        return f"Write the machine's certificate, tokens and gossip keys into {self.spec.data}"

    @override
    def apply(self, executor: Executor) -> None:
        obtained = executor.credentials
        data = self.spec.data
        with host.as_owner(self.spec.directory):
            obtained.write_certificate(data)
            token_file.write(data, token_file.read(data).replaced_by(obtained.tokens))
            if not self.keeps_key:
                missing_file.reset(data, obtained.inherited)
            # `encrypt` holds one key, but there are several during a rotation.
            for pool in ("local", "remote") if self.spec.machine.is_server else ("local",):
                atomic_file.write(data / f"serf/{pool}.keyring", json.dumps(obtained.gossip_keys))
            if obtained.is_first_server:
                generation = self._next_generation() if self.spec.starts_empty else ""
                atomic_file.write(data / defaults.BOOTSTRAP_ONCE_FILE, generation)

    def _next_generation(self) -> str:
        """Fixes the generation now, so that a copy of this disk cannot supersede the cluster later."""
        parent = latest_lineage(membership_file.read(self.spec.data), self.spec.datacenter)
        return str(parent.successor("", 0, time.time_ns() // 1_000_000).generation)


@dataclass(frozen=True)
class CreateTokenDirectory(HostAction):
    config: Path

    @override
    def describe(self) -> str:
        return f"Ensure that {self.config / 'tokens'} exists, with the mode of its parent"

    @override
    def apply(self, executor: Executor) -> None:
        (self.config / "tokens").mkdir(exist_ok=True)
        (self.config / "tokens").chmod(self.config.stat().st_mode)


class SecretFile(Enum):
    """The files with secrets, relative to the configuration directory."""

    MANAGEMENT_TOKEN = defaults.MANAGEMENT_TOKEN_FILE
    RECOVERY_TOKEN = texts.RECOVERY_TOKEN_FILE
    GATEWAY_TOKEN = texts.GATEWAY_TOKEN_FILE
    EDGE_TOKEN = texts.EDGE_TOKEN_FILE
    SSH_TOKEN = texts.SSH_TOKEN_FILE
    FIRST_START = texts.FIRST_START_FILE
    AGENT_SECRETS = texts.SECRETS_FILE


@dataclass(frozen=True)
class WriteSecret(HostAction):
    """Writes a file whose content is known only once the machine has its credentials."""

    spec: MachineSpec
    file: SecretFile

    @property
    def mode(self) -> int:
        is_for_root = self.file in (
            SecretFile.MANAGEMENT_TOKEN,
            SecretFile.RECOVERY_TOKEN,
            SecretFile.EDGE_TOKEN,
            SecretFile.SSH_TOKEN,
        )
        return 0o600 if is_for_root else self.spec.config_mode

    @override
    def describe(self) -> str:
        step = f"Write {self.spec.config / self.file.value}"
        if self.file is SecretFile.MANAGEMENT_TOKEN and self.spec.snapshot:
            in_primary = "" if self.spec.is_forced else " and is that of the primary or a branch"
            return f"{step}, if the snapshot has such a token{in_primary}"
        if self.file is SecretFile.MANAGEMENT_TOKEN and self.spec.invitation:
            return f"{step}, if this server founds a branch"
        return step

    @override
    def apply(self, executor: Executor) -> None:
        text = self._content(executor.credentials)
        if text.strip():
            atomic_file.write(self.spec.config / self.file.value, text, self.mode)

    def _content(self, obtained: Credentials) -> str:
        match self.file:
            case SecretFile.MANAGEMENT_TOKEN:
                return obtained.management_token + "\n"
            case SecretFile.RECOVERY_TOKEN:
                return new_token() + "\n"
            case SecretFile.GATEWAY_TOKEN:
                return obtained.tokens[GATEWAY] + "\n"
            case SecretFile.EDGE_TOKEN:
                return obtained.tokens[EDGE] + "\n"
            case SecretFile.SSH_TOKEN:
                return obtained.tokens[SSH] + "\n"
            case SecretFile.FIRST_START:
                return texts.first_start_config(obtained.management_token, obtained.tokens)
            case SecretFile.AGENT_SECRETS:
                tokens = {
                    kind: token
                    for kind, token in obtained.tokens.items()
                    if kind not in (*PROCESS_ROLES, MANAGEMENT)
                }
                recovery = host.read(self.spec.config / texts.RECOVERY_TOKEN_FILE)
                tokens["agent_recovery"] = recovery.strip()
                return texts.secrets_config(obtained.gossip_keys[0], tokens)


@dataclass(frozen=True)
class WriteSettings(HostAction):
    """Writes `agent.hcl`, whose stamp marks the enrolment as done."""

    spec: MachineSpec
    datacenter: texts.DatacenterSettings | None = None
    """None takes it from the new credentials."""

    @override
    def describe(self) -> str:
        return f"Write {self.spec.config / texts.AGENT_FILE} for {self.spec.stamp.options}"

    @override
    def apply(self, executor: Executor) -> None:
        spec = self.spec
        settings = spec.agent_config(self.datacenter or executor.credentials.datacenter)
        text = f"{spec.stamp.lines}\n{settings}"
        atomic_file.write(spec.config / texts.AGENT_FILE, text, spec.config_mode)
