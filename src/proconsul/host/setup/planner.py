"""Decides how this machine gets from its installed state to the desired one. It does no I/O.

The order of the actions lets a repeated command finish an interrupted one. `agent.hcl` is written after
the credentials, and its first line records the options. Until then, a repeated run writes everything
again. A running agent is stopped before its files change, and every plan ends by starting it.

`setup` rewrites only the files that it owns. New secrets exist only after the enrolment, so they are no part
of a plan. A dry run contacts no agent, because a server counts the use of an invitation. So it cannot know
whether the primary will agree.

See docs/design/certificates.md.
"""

from collections.abc import Iterator
from copy import replace

from proconsul.agent import tokens as agent_tokens
from proconsul.cluster.tls_files import FIRST_CA_FILE
from proconsul.domain.enrolment.machines import (
    GATEWAY,
    SERVER,
    describe_roles,
)
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import texts
from proconsul.host.changes.actions import (
    Announce,
    CreateDirectory,
    CreateUsers,
    DeleteFile,
    ShareGatewayToken,
    WriteFile,
)
from proconsul.host.changes.executor import HostAction
from proconsul.host.changes.unit_files import StopUnit
from proconsul.host.setup import entrance, http_proxy, preconditions, startup
from proconsul.host.setup.agent_file import AgentFile
from proconsul.host.setup.enrolment_actions import (
    ChangeRoles,
    CreateFederation,
    Enrol,
    InviteSelf,
    RebuildFromSnapshot,
)
from proconsul.host.setup.file_actions import (
    CreateTokenDirectory,
    DeleteData,
    DeleteGatewayRegistration,
    SecretFile,
    SetRaftStateAside,
    StopIfTokenChanges,
    WriteIdentity,
    WriteRaftState,
    WriteSecret,
    WriteSettings,
)
from proconsul.host.setup.observation import RAFT_DIRECTORY, MachineState
from proconsul.host.setup.spec import SNAPSHOTS, MachineSpec
from proconsul.host.stamp import without_stamp
from proconsul.host.unit_roles import UNIT_ROLES, proxies_of, units_of
from proconsul.server.standing.disk import SET_ASIDE
from proconsul.util import defaults
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GATEWAY_PORT


def plan_changes(installed: MachineState, desired: MachineSpec) -> list[HostAction]:
    """Returns the actions of `setup`, in order.

    Raises `CommandError` if it would lose data or edits, and `ConfigError` for an invalid `agent.hcl`.
    """
    preconditions.check_edge_conflicts(installed, desired)
    preconditions.check_separate_users(installed, desired)
    plan = [
        *_announce_listeners(installed, desired),
        *http_proxy.plan_check(installed, desired),
        *entrance.plan_check(installed, desired),
        *entrance.plan_lock(installed),
    ]
    earlier = installed.agent_file
    config = installed.preview
    pending_key = desired.config / texts.PENDING_KEY_FILE
    has_pending_key = pending_key in installed.paths
    if not (earlier and preconditions.is_enrolled(installed, desired, earlier.stamp)):
        plan += _install(installed, desired)
        has_pending_key = has_pending_key or desired.invitation is not None
    elif changes := list(_converge(installed, desired, earlier)):
        plan += changes
    else:
        plan.append(
            Announce(
                f"Kept the files in {desired.config}, which an earlier run wrote", in_dry_run=True
            )
        )
        config = installed.current or config
    if has_pending_key:
        plan.append(DeleteFile(pending_key))
    plan += http_proxy.plan_files(installed, desired)
    return [*plan, *startup.plan_startup(installed, desired, config)]


def _announce_listeners(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Says first which ports of the gateway change, also in a dry run."""
    earlier = installed.agent_file
    former = {port for _, port in earlier.stamp.wan_listeners} if earlier else set()
    ports = {port for _, port in desired.wan_listeners}
    for port in sorted(ports - former - {GATEWAY_PORT}):
        yield Announce(f"The gateway listens at port {port}, too", in_dry_run=True)
    for port in sorted(former - ports - {GATEWAY_PORT}):
        yield Announce(f"The gateway no longer listens at port {port}", in_dry_run=True)
    if busy := desired.busy_wan_port:
        yield Announce(
            f"Warning: the gateway cannot listen at port {busy}, which is in use or needs root. Other"
            f" datacenters lose it, unless a router or a program forwards that port to {GATEWAY_PORT}",
            in_dry_run=True,
        )


def _install(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Plans a first server, a join or a rebuild."""
    preconditions.check_former_agent(installed, desired)
    preconditions.check_overrides(installed.preview, desired)
    yield from preconditions.plan_checks(installed.preview, desired, running=())
    has_key = desired.data / defaults.AGENT_CERT_FILE in installed.paths
    keeps_key = bool(has_key and desired.snapshot and not desired.invitation)
    yield _obtain_credentials(installed, desired, keeps_key=keeps_key)
    if desired.data not in installed.paths:
        yield CreateDirectory(desired.data)
    if installed.system:
        yield CreateUsers(has_gateway=GATEWAY in desired.roles)
        former_roles = installed.agent_file.stamp.roles if installed.agent_file else ()
        for role in units_of(set(former_roles) - {GATEWAY}):
            yield StopUnit(role.unit)  # It reads its token only at its start.
    yield from _write_identity(installed, desired, keeps_key=keeps_key)
    yield CreateTokenDirectory(desired.config)
    is_founder = not (desired.invitation or desired.snapshot)
    if SERVER in desired.roles:
        yield WriteSecret(desired, SecretFile.MANAGEMENT_TOKEN)
    yield from _write_secrets(installed, desired, keeps_key=keeps_key, is_founder=is_founder)
    yield from _keep_snapshots_encrypted(installed, desired)
    yield WriteSettings(desired)
    if desired.snapshot:  # It comes last, since a server with state is not set up again.
        if desired.data / RAFT_DIRECTORY in installed.paths:
            yield SetRaftStateAside(desired)
        yield WriteRaftState(desired)
    yield Announce(
        f"Set up {desired.machine.name} ({desired.machine.address}) as {describe_roles(desired.roles)} of"
        f" {desired.datacenter}, in {desired.config} and {desired.data}"
    )
    ended = installed.system.services if installed.system and not keeps_key else ()
    for name in (name for name in ended if name != SHARED_ID):
        yield Announce(
            f"Warning: the token of {name} has ended with the old key. Run `proconsul services add {name}`"
        )


def _keep_snapshots_encrypted(
    installed: MachineState, desired: MachineSpec
) -> Iterator[HostAction]:
    """Plans `encrypt_to` for a server from an encrypted snapshot, which would save a plain one at its start.

    The keys come from the operator, because anybody with a public key can forge a snapshot.
    """
    own_schedule = installed.preview.snapshot_agent
    saves_snapshots = own_schedule.enabled or SNAPSHOTS not in desired.declined
    if desired.snapshot_identities and saves_snapshots and not own_schedule.encrypt_to:
        path = desired.config / texts.ENCRYPT_TO_FILE
        text = texts.encrypt_to_config(desired.snapshot_identities.public_keys())
        yield WriteFile(path, text, desired.config_mode)
        yield Announce(
            "New snapshots are encrypted to the key of -decrypt-with. Add your other public keys to"
            f" {path}, and copy it to each new server"
        )


def _obtain_credentials(
    installed: MachineState, desired: MachineSpec, *, keeps_key: bool
) -> HostAction:
    if desired.snapshot:
        return RebuildFromSnapshot(desired, installed.preview, keeps_key)
    if desired.invitation:
        gossip_port = installed.preview.ports.serf_lan
        return Enrol(
            desired, desired.invitation, gossip_port, was_set_up=bool(installed.agent_file)
        )
    return CreateFederation(desired)


def _converge(
    installed: MachineState, desired: MachineSpec, earlier: AgentFile
) -> Iterator[HostAction]:
    """Plans other addresses, roles or options for an enrolled machine. Yields nothing if it has them."""
    preconditions.check_overrides(installed.preview, desired)
    saved = earlier.stamp
    if installed.secrets_fault and saved.roles == desired.roles:
        # The files would stay, so a stopped agent could not start again.
        raise CommandError(installed.secrets_fault.reason)
    written = earlier.datacenter()
    datacenter = _with_servers_of_via(written, desired, installed.preview.ports.serf_lan)
    edits = earlier.edited_keys(desired)
    is_current = without_stamp(earlier.text) == desired.agent_config(datacenter)
    has_options = (
        saved == desired.stamp and earlier.is_read_replica() == desired.machine.is_read_replica
    )
    if has_options and (is_current or (edits and datacenter == written)):
        return
    if edits:
        raise CommandError(
            f"Your changes of {', '.join(edits)} in {earlier.path} would be lost: move them"
            " to local.hcl beside it, and repeat the command"
        )
    yield from preconditions.plan_checks(
        installed.preview,
        desired,
        running=saved.roles,
        held={port for _, port in saved.wan_listeners},
    )
    if installed.system:
        yield CreateUsers(has_gateway=GATEWAY in desired.roles)
    if saved.roles != desired.roles or preconditions.is_readmission(installed, desired):
        yield from _change_roles(installed, desired, earlier)
    else:
        if installed.system and not is_current:
            yield StopUnit(texts.AGENT_UNIT)
        yield WriteSettings(desired, datacenter)
    yield Announce(
        f"{saved.node} is now {describe_roles(desired.roles)} at {desired.machine.address}"
    )
    if SNAPSHOTS in desired.declined and installed.preview.snapshot_agent.enabled:
        yield Announce(f"Snapshots stay on while a file in {desired.config} has snapshot_agent")
    if not (installed.system and installed.system.unit_files.runs_systemd):
        yield Announce("Stop its agent and its gateway, if they still run with the old settings")


def _with_servers_of_via(
    datacenter: texts.DatacenterSettings, desired: MachineSpec, gossip_port: int
) -> texts.DatacenterSettings:
    if not desired.via or desired.invitation or desired.snapshot:
        return datacenter
    servers = (host_port((address, gossip_port)) for address, _ in desired.via)
    return replace(datacenter, retry_join=tuple(dict.fromkeys((*servers, *datacenter.retry_join))))


def _change_roles(
    installed: MachineState, desired: MachineSpec, earlier: AgentFile
) -> Iterator[HostAction]:
    """Plans a change of roles. Nothing is stopped or deleted before the primary has agreed."""
    former_roles = earlier.stamp.roles
    dropped = set(former_roles).difference(desired.roles)
    if desired.invitation is None:
        domains = (installed.preview.domain, earlier.datacenter().domain)
        yield InviteSelf(desired, former_roles, domains)
    yield ChangeRoles(desired, installed.preview.ports.serf_lan)
    if installed.system:
        yield from _stop_units(desired, former_roles)
        yield StopUnit(texts.AGENT_UNIT)
    yield from _write_identity(installed, desired, keeps_key=True)
    raft = desired.data / RAFT_DIRECTORY
    if SERVER not in desired.roles:
        if raft in installed.paths:
            yield SetRaftStateAside(desired)
        yield DeleteData(desired, "serf/remote.*")
    for proxy in proxies_of(dropped):
        yield DeleteGatewayRegistration(desired, proxy.service)
    yield CreateTokenDirectory(desired.config)
    yield from _write_secrets(installed, desired, keeps_key=True, is_founder=False)
    if SERVER in dropped:
        yield Announce(
            f"The server's state is now in {raft}{SET_ASIDE}*. It has the federation's"
            " secrets, as do its snapshots and any tokens/management: delete them, or move them away"
        )
    yield WriteSettings(desired)


def _stop_units(desired: MachineSpec, former_roles: tuple[str, ...]) -> Iterator[HostAction]:
    """Plans to stop the units that a change of roles concerns. The gateway also exposes the servers."""
    changed = set(former_roles).symmetric_difference(desired.roles)
    if SERVER in changed:
        changed.add(GATEWAY)
    for role in UNIT_ROLES:
        if role.name in changed:
            yield StopUnit(role.unit)
        elif role.name in former_roles:
            yield StopIfTokenChanges(desired, role)


def _write_identity(
    installed: MachineState, desired: MachineSpec, *, keeps_key: bool
) -> Iterator[HostAction]:
    """Plans the data directory. Files of an earlier enrolment would override the new credentials."""
    stale = [defaults.BOOTSTRAP_ONCE_FILE]
    if not keeps_key:
        stale.append(agent_tokens.FILE)
    if not installed.trusts_invitation:
        stale.append(FIRST_CA_FILE)
    yield from (
        DeleteData(desired, name) for name in stale if desired.data / name in installed.paths
    )
    yield WriteIdentity(desired, keeps_key)


def _write_secrets(
    installed: MachineState, desired: MachineSpec, *, keeps_key: bool, is_founder: bool
) -> Iterator[HostAction]:
    """Plans the tokens and the gossip key in the configuration directory."""
    if is_founder:
        yield WriteSecret(desired, SecretFile.FIRST_START)
    elif (path := desired.config / texts.FIRST_START_FILE) in installed.paths:
        yield DeleteFile(path)
    if not (keeps_key and installed.has_recovery_token):
        yield WriteSecret(desired, SecretFile.RECOVERY_TOKEN)
    for role in UNIT_ROLES:
        if role.name in desired.roles:
            yield WriteSecret(desired, SecretFile(role.token_file))
        elif (path := desired.config / role.token_file) in installed.paths:
            yield DeleteFile(path)
    if GATEWAY in desired.roles and installed.system:
        yield ShareGatewayToken()
    yield WriteSecret(desired, SecretFile.AGENT_SECRETS)
