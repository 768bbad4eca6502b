"""Reads everything about this machine that a plan depends on."""

import os
import pwd
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from proconsul.agent import tokens as agent_tokens
from proconsul.client import ApiError
from proconsul.cluster.tls_files import FIRST_CA_FILE
from proconsul.config.load import load_config
from proconsul.config.merge import merge
from proconsul.config.sources import BYPRODUCTS, read_paths
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.changes.unit_files import UnitFiles
from proconsul.host.services import shared_envoy
from proconsul.host.setup.agent_file import AgentFile
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.ssh_accounts.account import OldAccount, accounts_of
from proconsul.host.texts import AGENT_FILE, AGENT_UNIT, DNS_UNIT, FIRST_START_FILE, GATEWAY_UNIT
from proconsul.host.unit_roles import UNIT_ROLES
from proconsul.pki.certificates import last_to_end
from proconsul.pki.pins import pinned_roots
from proconsul.settings.agent import AgentConfig
from proconsul.util import defaults
from proconsul.util.errors import ConfigError
from proconsul.util.refusal import Refusal
lazy from proconsul.host import raft_log

RAFT_DIRECTORY = "raft"
NODE_ID_FILE = "node-id"
_CONFIG_FILES = (
    AGENT_FILE,
    FIRST_START_FILE,
    texts.PENDING_KEY_FILE,
    texts.HTTP_PROXY_SETTING_FILE,
    *(role.token_file for role in UNIT_ROLES),
)
_DATA_FILES = (
    RAFT_DIRECTORY,
    NODE_ID_FILE,
    FIRST_CA_FILE,
    agent_tokens.FILE,
    defaults.AGENT_CERT_FILE,
    defaults.BOOTSTRAP_ONCE_FILE,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SystemState:
    """The users and the units of the system."""

    unit_files: UnitFiles
    services: tuple[str, ...] = ()
    """The IDs of the added instances whose sidecar has a unit."""
    agent_is_active: bool = False
    resolved_is_active: bool = False
    gateway_shares_group: bool = False
    """True if the gateway's user has the agent's group, and so can read its secrets."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineState:
    """What is installed on this machine."""

    preview: AgentConfig = field(repr=False)
    """The desired settings together with the operator's files, which may change ports."""
    current: AgentConfig | None = field(default=None, repr=False)
    """The settings of an earlier run, if they are valid."""
    secrets_fault: Refusal | None = field(default=None, repr=False)
    """Why the files with secrets are invalid. `preview` leaves them out, as an enrolment replaces them."""
    agent_file: AgentFile | None = None
    paths: frozenset[Path] = frozenset()
    """The files and directories that exist, among those on which a decision depends."""
    sockets_text: str = ""
    proxy_url: str = field(default="", repr=False)
    """The HTTP proxy that is in force, or ""."""
    has_recovery_token: bool = False
    has_raft_state: bool = False
    """Observed only if the datacenter is to begin again, because a running server locks its log."""
    trusts_invitation: bool = False
    """True if the machine has the files of a server, and trusts a root of the invitation."""
    has_expired_roots: bool = False
    """True if it trusts no valid root, as after years without power. Observed only with an invitation."""
    system: SystemState | None = None
    """None with `-dir`."""
    unprotected_units: frozenset[str] = frozenset()
    """The Envoys that are stopped or use TCP ports. Observed only if units are to start."""
    old_accounts: tuple[OldAccount, ...] = ()
    """The Unix accounts through which people have reached this agent."""


def observe_machine(
    spec: MachineSpec, earlier: AgentFile | None, *, is_dry_run: bool
) -> MachineState:
    """Returns the state of the machine. Raises `CommandError`, `ProconsulError`, `OSError`."""
    candidates = [spec.config / name for name in _CONFIG_FILES]
    candidates += [spec.ssh_host_key_file, spec.data, *(spec.data / name for name in _DATA_FILES)]
    paths = frozenset(filter(Path.exists, candidates))
    has_log = spec.data / RAFT_DIRECTORY in paths
    was_server = earlier is not None and (has_log or spec.data / FIRST_CA_FILE in paths)
    is_repeated = earlier is not None and earlier.stamp.origin == spec.origin
    begins_again = bool(spec.snapshot) or (spec.starts_empty and not is_repeated)
    is_proxied = spec.config / texts.HTTP_PROXY_SETTING_FILE in paths
    system = None if spec.directory else observe_system()
    preview = _preview_config(spec, _future_datacenter(spec, earlier))
    return MachineState(
        preview=preview,
        current=_current_config(spec) if earlier and system else None,
        secrets_fault=_secrets_fault(spec),
        agent_file=earlier,
        paths=paths,
        sockets_text=host.read(spec.config / texts.SOCKETS_FILE),
        proxy_url=host.read(spec.proxy_file).strip() if is_proxied else "",
        has_recovery_token=bool(host.read(spec.config / texts.RECOVERY_TOKEN_FILE).strip()),
        has_raft_state=begins_again and has_log and _has_raft_state(spec, is_dry_run=is_dry_run),
        trusts_invitation=was_server and _trusts_invitation(spec),
        has_expired_roots=bool(earlier and spec.invitation) and _has_expired_roots(spec),
        system=system,
        unprotected_units=frozenset(
            _unprotected_units(system.services) if system and spec.starts_units else ()
        ),
        old_accounts=accounts_of(spec.directory, preview.ports.http),
    )


def observe_system() -> SystemState:
    """Returns the state of the users and the units. Raises `CommandError`, `OSError`."""
    config = texts.CONFIG_DIRECTORY
    tokens = sorted(config.glob(f"{texts.SERVICE_TOKEN_PREFIX}*"))
    names = (path.name.partition("-")[2] for path in tokens)
    services = tuple(name for name in names if units.drop_in(texts.SIDECAR_UNIT + name).exists())
    if not shared_envoy.is_needed(config):
        services = tuple(name for name in services if name != SHARED_ID)
    sidecars = (texts.SIDECAR_UNIT + name for name in (*services, SHARED_ID))
    group = _primary_group(texts.GATEWAY_USER)
    return SystemState(
        unit_files=UnitFiles.observe(
            (AGENT_UNIT, *(role.unit for role in UNIT_ROLES), DNS_UNIT, *sidecars)
        ),
        services=services,
        agent_is_active=units.state(AGENT_UNIT) == "active",
        resolved_is_active=units.state("systemd-resolved") == "active",
        gateway_shares_group=group is not None and group == _primary_group(texts.USER),
    )


def _primary_group(user: str) -> int | None:
    try:
        return pwd.getpwnam(user).pw_gid
    except KeyError:
        return None


def _future_datacenter(spec: MachineSpec, earlier: AgentFile | None) -> texts.DatacenterSettings:
    """Returns the names by which the operator's files are checked, such as its `primary_gateways`."""
    line = spec.invitation
    primary = line.primary_datacenter if line else spec.datacenter
    domain = line.domain if line else defaults.DOMAIN
    if earlier and (spec.invitation is None or earlier.stamp.origin == spec.origin):
        with suppress(ConfigError):  # A snapshot also replaces a damaged file.
            written = earlier.datacenter()
            primary = written.primary
            domain = written.domain
    if (
        spec.snapshot and not line
    ):  # Only the snapshot knows the primary, and a secondary may have more.
        primary = "primary" if spec.datacenter != "primary" else "other"
    return texts.DatacenterSettings(spec.datacenter, primary, domain=domain)


def _preview_config(spec: MachineSpec, datacenter: texts.DatacenterSettings) -> AgentConfig:
    existing = spec.config.iterdir() if os.path.lexists(spec.config) else ()
    with tempfile.TemporaryDirectory() as directory:
        draft = Path(directory, AGENT_FILE)
        draft.write_text(texts.agent_config(spec.machine, datacenter, spec.data), encoding="utf-8")
        paths = {
            path.name: path for path in (*existing, draft) if not path.name.startswith(BYPRODUCTS)
        }
        names = sorted(paths.keys() - {texts.SECRETS_FILE, FIRST_START_FILE})
        flags = [
            f"-config-file={paths[name]}" for name in names if name.endswith((".hcl", ".json"))
        ]
        return load_config(flags, to_run_here=False).config


def _current_config(spec: MachineSpec) -> AgentConfig | None:
    try:
        return load_config([f"-config-dir={spec.config}"], to_run_here=False).config
    except ConfigError:  # For example, the machine has lost its address.
        return None


def _secrets_fault(spec: MachineSpec) -> Refusal | None:
    paths = (spec.config / name for name in (FIRST_START_FILE, texts.SECRETS_FILE))
    try:
        merge(read_paths([str(path) for path in paths if path.exists()], "", []))
    except ConfigError as error:
        return Refusal(str(error))
    return None


def _has_raft_state(spec: MachineSpec, *, is_dry_run: bool) -> bool:
    # This imports the module, whose files the agent's user may be unable to read.
    has_state = raft_log.has_state
    with host.as_owner(spec.directory):
        return has_state(spec.data / RAFT_DIRECTORY, is_read_only=is_dry_run)


def _trusts_invitation(spec: MachineSpec) -> bool:
    if spec.invitation is None:
        return False
    with host.as_owner(spec.directory):
        bundle = host.read(spec.data / defaults.AGENT_CA_FILE)
    return bool(pinned_roots(bundle, spec.invitation.pins))


def _has_expired_roots(spec: MachineSpec) -> bool:
    with host.as_owner(spec.directory):
        last = last_to_end(host.read(spec.data / defaults.AGENT_CA_FILE))
    return last is not None and last.ends_s <= time.time()


def _unprotected_units(services: Iterable[str]) -> Iterator[str]:
    for unit in (GATEWAY_UNIT, *(texts.SIDECAR_UNIT + name for name in services)):
        with suppress(ApiError):  # `status` reports an Envoy that does not respond.
            if not sockets.is_protected(unit):
                yield unit
