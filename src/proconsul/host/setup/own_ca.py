"""`setup -server`: writes a CA and all files for the agents of a datacenter, to be copied to their machines.

It changes or replaces existing files only on request, so it can be run again, for example to add a
machine. It starts nothing and needs no agent.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from proconsul.host import system as host
from proconsul.host import texts, unit_access
from proconsul.host.changes.actions import Announce, CheckPrivate, CreateDirectory, DeleteFile
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.credentials import new_token
from proconsul.host.setup.own_ca_actions import (
    CreateAuthority,
    CreateCertificate,
    CreateSecret,
    PairPaths,
    RenderFile,
)
from proconsul.host.texts import AgentMachine, DatacenterSettings
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.util.command_errors import CommandError

_GOSSIP_KEY_FILE = "gossip.key"


@dataclass(frozen=True, slots=True)
class OwnCaSpec:
    """The machines whose files are wanted in `directory`."""

    datacenter: str
    machines: Sequence[AgentMachine]
    directory: Path
    replaces_edits: bool = False

    @property
    def ca(self) -> PairPaths:
        return PairPaths.named(self.directory / "ca")

    def pair_of(self, machine: AgentMachine) -> PairPaths:
        kind = "server" if machine.is_server else "client"
        return PairPaths.named(self.directory / machine.name / "tls" / kind)


@dataclass(frozen=True, slots=True, repr=False)
class OutputState:
    """What an earlier run has left in the directory."""

    paths: frozenset[Path]
    contents: Mapping[Path, str]
    """The files on which others depend, and those that depend on the options."""
    program: str


def write_files(desired: OwnCaSpec, executor: Executor) -> None:
    """Writes the missing files. Raises `CommandError`, `OSError`."""
    installed = _observe(desired)
    if refusal := unit_access.why_hidden(installed.program):
        executor.warn(
            f"==> {refusal}. Install it below /opt, or correct ExecStart in proconsul.service."
        )
    executor.run(plan_files(installed, desired))


def _observe(desired: OwnCaSpec) -> OutputState:
    directory = desired.directory
    if directory.exists():
        host.check_private(directory)
    program = host.program()
    listed = [directory, desired.ca.key]
    read = [desired.ca.certificate, directory / _GOSSIP_KEY_FILE]
    for machine in desired.machines:
        listed += [*_directories(desired, machine), *desired.pair_of(machine)]
        read += _token_files(desired, machine).values()
        read += [file.path for file in _derived_files(desired, machine, program)]
    contents = {path: host.read(path) for path in read if path.exists()}
    return OutputState(frozenset((*filter(Path.exists, listed), *contents)), contents, program)


def plan_files(installed: OutputState, desired: OwnCaSpec) -> list[HostAction]:
    """Returns the actions, in order. It does no I/O, and never replaces a key, a token or a certificate.

    Raises `CommandError` if a secret is empty, or if a needed key or certificate is lost.
    """
    plan: list[HostAction] = []
    if (count := sum(machine.is_server for machine in desired.machines)) % 2 == 0:
        advice = f"{count} servers survive no more failures than {count - 1}; use 3 or 5"
        plan.append(Announce(advice, is_warning=True, in_dry_run=True))
    if desired.directory not in installed.paths:
        # Another user may create it first.
        plan += [CreateDirectory(desired.directory), CheckPrivate((desired.directory,))]
    plan += _plan_authority(installed, desired)
    for machine in desired.machines:
        plan += _plan_machine(installed, desired, machine)
    return list(dict.fromkeys(plan))  # The machines share the gossip key and the token for DNS.


def _plan_authority(installed: OutputState, desired: OwnCaSpec) -> list[HostAction]:
    """Plans the CA. Its key is needed only while certificates are missing."""
    ca = desired.ca
    if ca.certificate not in installed.paths or ca.key in installed.paths:
        return [] if _has_pair(installed, ca) else [CreateAuthority(ca)]
    lacking = [
        machine.name
        for machine in desired.machines
        if desired.pair_of(machine).certificate not in installed.paths
    ]
    if lacking:
        raise CommandError(f"{ca.key} is needed to create the certificate of {', '.join(lacking)}")
    return []


def _has_pair(installed: OutputState, pair: PairPaths) -> bool:
    """Returns False if both files are missing. Raises `CommandError` if one is."""
    for path, other in (pair, reversed(pair)):
        if path in installed.paths and other not in installed.paths:
            raise CommandError(
                f"{path} exists without {other}: restore the missing file, or delete both"
            )
    return pair.key in installed.paths


def _plan_machine(
    installed: OutputState, desired: OwnCaSpec, machine: AgentMachine
) -> Iterator[HostAction]:
    for path in _directories(desired, machine):
        if path not in installed.paths:
            yield CreateDirectory(path)
    if not _has_pair(installed, desired.pair_of(machine)):
        yield CreateCertificate(desired.pair_of(machine), desired.ca, machine, desired.datacenter)
    ca_copy, *settings = _derived_files(desired, machine, installed.program)
    yield from _plan_derived_file(installed, desired, ca_copy)
    secrets = [CreateSecret(desired.directory / _GOSSIP_KEY_FILE, new_gossip_key)]
    secrets += [CreateSecret(path, new_token) for path in _token_files(desired, machine).values()]
    for secret in secrets:
        if secret.path not in installed.paths:
            yield secret
        elif not installed.contents[secret.path].strip():
            raise CommandError(f"{secret.path} is empty: restore it, or delete it to get a new one")
    for file in settings:
        yield from _plan_derived_file(installed, desired, file)


def _plan_derived_file(
    installed: OutputState, desired: OwnCaSpec, file: RenderFile
) -> list[HostAction]:
    if file.path not in installed.paths:
        return [file]
    # A missing source will get a new random value, so the file differs then.
    expected = file.render(lambda source: installed.contents.get(source, "missing"))
    if installed.contents[file.path] == expected:
        return []
    if desired.replaces_edits:
        return [DeleteFile(file.path), file]
    message = f"Kept {file.path}, which differs from what these options give (see -force)"
    return [Announce(message, in_dry_run=True)]


def _directories(desired: OwnCaSpec, machine: AgentMachine) -> list[Path]:
    own = desired.directory / machine.name
    return [own, own / "tls", own / "systemd"]


def _token_files(desired: OwnCaSpec, machine: AgentMachine) -> dict[str, Path]:
    """Returns the files by the keys of `acl.tokens`. They cannot collide, since names have no dots."""
    stems = {
        "agent": machine.name,
        "agent_recovery": f"{machine.name}.recovery",
        "dns": "agents.dns",
    }
    return {kind: desired.directory / f"{stem}.token" for kind, stem in stems.items()}


def _derived_files(desired: OwnCaSpec, machine: AgentMachine, program: str) -> list[RenderFile]:
    """Returns the files that follow from the options and the secrets. The copy of the CA is the first."""
    own = desired.directory / machine.name
    servers = [other for other in desired.machines if other.is_server]
    datacenter = DatacenterSettings(
        name=desired.datacenter,
        primary=desired.datacenter,
        retry_join=[server.address for server in servers if server != machine],
        bootstrap_expect=len(servers),
        has_own_ca=True,
    )

    def secrets(read: Callable[[Path], str]) -> str:
        tokens = {kind: read(path).strip() for kind, path in _token_files(desired, machine).items()}
        return texts.secrets_config(read(desired.directory / _GOSSIP_KEY_FILE).strip(), tokens)

    return [
        RenderFile(own / "tls/ca.pem", lambda read: read(desired.ca.certificate)),
        RenderFile(own / texts.AGENT_FILE, lambda _: texts.agent_config(machine, datacenter)),
        RenderFile(own / texts.SECRETS_FILE, secrets, is_secret=True),
        RenderFile(own / "systemd/proconsul.service", lambda _: texts.agent_unit(program)),
    ]
