"""What `migrate check` concludes from versions, a snapshot and configuration files."""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import BinaryIO

from msgspec import Struct, field

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import (
    THIS_BUILD,
    Release,
    Support,
    consul_release,
    support_of,
)
from proconsul.config import support, unused
from proconsul.config.load import load_config
from proconsul.config.merge import merge
from proconsul.config.sources import BYPRODUCTS, ConfigSource, read_paths
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.log.messages import MessageType
from proconsul.mesh.envoy.escape_hatches import unreadable_resources
from proconsul.raft.snapshot_archive import stream_state
from proconsul.runtime.snapshot_memory import MemoryGuard, SnapshotTooLargeError
from proconsul.server.catalog.registration import prepared_service
from proconsul.settings.agent import AgentConfig
from proconsul.state.errors import FsmError
from proconsul.state.portability import examine, proxy_configs
from proconsul.state.restore import MemoryCheck
from proconsul.state.store import Store
from proconsul.state.table import POLICIES
from proconsul.state.tables import Tables
from proconsul.util.address import Address
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.util.refusal import Refusal

PROCONSUL = "proconsul"
"""Takes the place of the version of an agent that has been replaced already."""
_FLAGS = {
    "data_dir": "data-dir",
    "datacenter": "datacenter",
    "node_name": "node",
    "server": "server",
    "bind_addr": "bind",
}


class ClusterMember(Struct, frozen=True):
    name: str
    version: str
    role: str
    """`server`, `client` or `remote server`."""
    datacenter: str = ""
    address: Address = ("", 0)
    """The RPC port of a server."""
    uses_tls: bool = False
    is_read_replica: bool = False

    @property
    def support(self) -> Support:
        return Support.TESTED if self.version == PROCONSUL else support_of(self.version)


class Findings(Struct):
    """The result of all checks. Only the inputs `store` and `config` contain secrets."""

    members: list[ClusterMember] = field(default_factory=list)
    missing: dict[str, set[str]] = field(default_factory=dict)
    """The entries that use each feature that we lack."""
    obstacles: list[str] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    """What could not be read, and might be an obstacle."""
    warnings: list[str] = field(default_factory=list)
    differences: dict[str, list[str]] = field(default_factory=dict)
    """The objects that each deliberate difference affects."""
    other_agents: list[str] = field(default_factory=list)
    """The agents of Consul whose files were not seen."""
    rehearsed: str = ""
    """The node whose start was rehearsed."""
    gateways: list[Address] = field(default_factory=list)
    """The mesh gateways that lead to other datacenters' servers."""
    odd_keys: list[str] = field(default_factory=list)
    """The keys that Consul and we may read differently in a URL. `store` has no keys."""
    store: Store = field(default_factory=Store)
    config: AgentConfig | None = None
    is_by_snapshot: bool = False
    """True if the verdict is about the restore of a snapshot, so that no server shares a quorum."""
    is_agent_only: bool = False
    """True if the verdict is about one agent, for either kind of migration."""
    are_agents_checked: bool = False
    """True if the operator confirms that the other agents have passed their own checks."""
    templates: dict[str, str] | None = None
    """The rules of Consul's templated policies, by name. None if no agent was asked."""

    @property
    def has_acls(self) -> bool:
        return bool(POLICIES.rows(self.store.tables))

    @property
    def verdict(self) -> str:
        if self.missing or self.obstacles:
            return "unsafe"
        return "incomplete" if self.unchecked else "safe"

    @property
    def consul_servers(self) -> list[ClusterMember]:
        return [m for m in self.members if m.role == "server" and m.version != PROCONSUL]

    @property
    def consul_release(self) -> Release | None:
        """What all servers of Consul can store, or None if there are none."""
        versions = [server.version for server in self.consul_servers]
        return consul_release(*versions) if versions else None

    @property
    def voters(self) -> list[ClusterMember]:
        """The servers that will vote after the migration."""
        return [m for m in self.members if m.role == "server" and not m.is_read_replica]

    def _lacks(self, feature: str, entries: Iterable[str]) -> None:
        self.missing.setdefault(feature, set()).update(entries)

    def obstructs_rolling(self, obstacle: str) -> None:
        """Adds a warning instead, unless the verdict is about a datacenter's rolling migration."""
        if self.is_by_snapshot or self.is_agent_only:
            self.warnings.append(f"This rules out only a rolling migration: {obstacle}")
        else:
            self.obstacles.append(obstacle)

    def would_not_start(self, reason: object) -> None:
        """Adds an obstacle, unless another part of the check has found the same."""
        if (obstacle := f"The agent would not start: {reason}") not in self.obstacles:
            self.obstacles.append(obstacle)

    def check_versions(self) -> None:
        """Call it after `members` is complete."""
        if not (self.is_by_snapshot or any(member.role == "server" for member in self.members)):
            self.unchecked.append("The versions of the servers are unknown")
        if replicas := [server.name for server in self.consul_servers if server.is_read_replica]:
            self.warnings.append(
                f"read_replica takes effect, so these servers will not vote: {', '.join(replicas)}."
                " Replace them last, or remove the setting"
            )
        for version, level in sorted({(member.version, member.support) for member in self.members}):
            if "+ent" in version:
                self.obstacles.append(
                    f"Consul {version} is Enterprise: change to the community edition first"
                )
            elif level is Support.REFUSED:
                self.obstructs_rolling(
                    f"Consul {version} is unknown to proconsul, so migrate by snapshot"
                )
            elif level is Support.UNTESTED:
                self.warnings.append(
                    f"proconsul is untested with Consul {version}: prefer a migration by snapshot,"
                    " and rehearse it with a copy"
                )

    def check_snapshot(self, archive: BinaryIO) -> None:
        """Without `members`, it takes them from the catalog.

        Raises `ArchiveError`, `SnapshotTooLargeError` and `OSError`.
        """
        _, chunks = stream_state(archive)
        try:
            tables, ineffective = examine(chunks, self._note_key, check_memory=self._memory_check())
        except FsmError as error:
            self.obstacles.append(str(error))
            return
        for feature, entries in ineffective:
            self._lacks(feature, entries)
        self.members = self.members or _members_in(tables)
        self.store.replace_all(tables)
        self._check_quorum(tables)
        self._check_mesh(tables)
        self._check_acls()
        if MessageType.FEATURE_GATES in tables.kept:
            self.warnings.append(
                "Feature gates are kept, but have no effect: see `consul operator feature list`"
            )
        if holders := sorted({session.node for session in tables.sessions.values()}):
            self.warnings.append(
                f"Stopping an agent can end its sessions and locks. These have some: {', '.join(holders)}"
            )

    def _memory_check(self) -> MemoryCheck:
        """Returns a guard for our own reading. On a server, it also applies that of a restore."""
        reading = MemoryGuard()
        restores = [MemoryGuard(is_rehearsal=True)] if self.config and self.config.server else []

        def check(chunk_bytes: int, unfinished_bytes: int, key_bytes: int) -> None:
            reading.check(chunk_bytes, unfinished_bytes, key_bytes)
            try:
                for restore in restores:
                    restore.check(chunk_bytes, unfinished_bytes, key_bytes)
            except SnapshotTooLargeError as error:
                restores.clear()
                self.warnings.append(f"Unless Consul frees enough, the state will not fit: {error}")

        return check

    def _check_acls(self) -> None:
        if self.has_acls and self.config and self.config.server and not self.config.acl.enabled:
            self.warnings.append(
                "The state has ACL policies, but this server would not enforce them: set acl.enabled"
            )

    def _note_key(self, key: str) -> None:
        if key != key.strip() or "//" in key or ".." in key.split("/"):
            self.odd_keys.append(f"key/{key}")

    def _check_quorum(self, tables: Tables) -> None:
        has_old_rules = (self.consul_release or THIS_BUILD).has(Capability.LEGACY_RULES)
        if not (self.is_by_snapshot or has_old_rules or tables.rules.allocates_virtual_ips):
            self.warnings.append(
                "Consul has not turned on virtual IPs, as with connect.enabled = false. Until one of our "
                "servers has led, they apply its log as 1.8 does, and their blocking indexes differ: "
                "let the first one lead with `operator raft transfer-leader -id ID`"
            )

    def _check_mesh(self, tables: Tables) -> None:
        for node, services in tables.services.items():
            for service_id, row in services.items():
                name = f"service/{service_id[:200]} on {node}"
                if problem := _registration_problem(row, stored=row):
                    self.obstacles.append(f"{name} could not be registered again: {problem}")
                elif problem := _registration_problem(row, stored=None):
                    self.warnings.append(f"{name} could not be changed: {problem}")
        for name, config in proxy_configs(tables):
            for setting in unreadable_resources(config):
                self.obstacles.append(
                    f"{name} has an {setting} that today's Envoy cannot read: correct it"
                )
        for key, entry in tables.config_entries.items():
            if reason := next(entry.problems(), ""):
                self.warnings.append(f"{'/'.join(key)} could not be written again: {reason}")

    def check_configuration(
        self, paths: Sequence[str], agent_flags: Sequence[str], running: Mapping[str, object]
    ) -> None:
        """Checks the files and flags of one agent. Raises `OSError` if a path does not exist.

        `running` has the values of settings that are often flags in a unit file.
        """
        merged = merge(self._read(paths))
        refused = support.in_use(merged, unused.UNSUPPORTED)
        for key in refused:
            self._lacks(refused[key], [f"{key} in {merged.origin(key)}"])
        for key, why in support.in_use(merged, unused.WITHOUT_EFFECT).items():
            self.warnings.append(f"The setting {key} has no effect: {why}")
        if not (paths or agent_flags):
            # A snapshot alone can be checked. The verdict then says that it covers nothing else.
            (self.warnings if self.is_by_snapshot else self.unchecked).append(
                "No configuration and no certificates were checked: add -config-dir"
            )
        elif not refused:
            flags = [f"-config-file={path}" for path in paths]
            flags += (
                f"-{_FLAGS[key]}={value}"
                for key, value in {"data_dir": ".", **running}.items()
                if merged.get(key) is None
            )
            try:
                self.config, warnings = load_config([*flags, *agent_flags], to_run_here=False)
                self.warnings += warnings
            except ConfigError as error:
                if str(error) not in self.obstacles:
                    self.obstacles.append(str(error))

    def _read(self, paths: Sequence[str]) -> list[ConfigSource]:
        """Reads file by file, so that one error does not hide the others."""
        sources: list[ConfigSource] = []
        for path in map(Path, paths):
            path.stat()
            for file in sorted(filter(Path.is_file, path.iterdir())) if path.is_dir() else [path]:
                is_config = file.suffix in (".hcl", ".json") and not file.name.startswith(
                    BYPRODUCTS
                )
                if file != path and not is_config:
                    continue
                try:
                    sources += read_paths([str(file)], "", [])
                except ConfigError as error:
                    self.obstacles.append(str(error))
        if paths and not sources:
            self.unchecked.append(f"No .hcl or .json file could be read in {', '.join(paths)}")
        return sources


def _registration_problem(service: NodeService, stored: NodeService | None) -> Refusal | None:
    try:
        prepared_service(service, stored)
    except ProconsulError as error:
        return Refusal(str(error))
    return None


def _members_in(tables: Tables) -> list[ClusterMember]:
    """Returns the servers, and the clients that note their version in the catalog."""
    members = []
    for key, node in tables.nodes.items():
        if (server := tables.services.get(key, {}).get("consul")) is not None:
            build = (server.meta or {}).get("version", "?")
            members.append(
                ClusterMember(
                    node.node,
                    build,
                    "server",
                    address=(node.address, server.port),
                    is_read_replica=(server.meta or {}).get("non_voter") == "true",
                )
            )
        elif version := (node.meta or {}).get("consul-version"):
            members.append(ClusterMember(node.node, version, "client"))
    return members
