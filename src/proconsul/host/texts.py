"""The configuration and the systemd units that `proconsul setup` writes, with either kind of CA.

The machine's address is a go-sockaddr template: the recorded address if the machine has it, and otherwise the
first one of its interface. So nothing runs as root at boot, and an additional address such as keepalived's
changes nothing. The agent's unit is ready when the agent serves requests, whether or not it has joined.
Envoy's units do not depend on it.
"""

import hashlib
import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.util import closed_upstreams, defaults, socket_paths
from proconsul.util.command_errors import CommandError

CONFIG_DIRECTORY = Path(defaults.CONFIG_DIRECTORY)
DATA_DIRECTORY = Path("/var/lib/proconsul")
USER = defaults.AGENT_USER
GATEWAY_USER = "proconsul-gateway"
SSH_USER = "proconsul-ssh"
AGENT_FILE = "agent.hcl"
SECRETS_FILE = "secrets.hcl"
FIRST_START_FILE = "first-start.hcl"
ENCRYPT_TO_FILE = "snapshot-encrypt-to.hcl"
GATEWAY_TOKEN_FILE = "tokens/gateway"
EDGE_TOKEN_FILE = "tokens/edge"
SSH_TOKEN_FILE = "tokens/ssh"
RECOVERY_TOKEN_FILE = defaults.RECOVERY_TOKEN_FILE
PENDING_KEY_FILE = "join-key.pem"
"""It exists while a join is unfinished. The same key costs no second use of the invitation."""
AGENT_UNIT = "proconsul"
GATEWAY_UNIT = "proconsul-gateway"
EDGE_UNIT = "proconsul-edge"
SSH_UNIT = "proconsul-ssh"
SIDECAR_UNIT = "proconsul-sidecar@"
DNS_UNIT = "proconsul-dns"
FIREWALL_UNIT = "proconsul-firewall"
SERVICE_TOKEN_PREFIX = "tokens/service-"
SOCKETS_FILE = "sockets.hcl"
"""It is separate, because a downgrade has to delete it."""
HTTP_PROXY_SETTING_FILE = "http-proxy.hcl"
"""It is separate for the same reason."""
HTTP_PROXY_FILE = Path(f"{defaults.CONFIG_DIRECTORY}-http-proxy")
"""It has the proxy's URL. It is beside the configuration, which the gateway's user cannot enter."""
SSH_HOST_KEY_FILE = Path(f"{defaults.CONFIG_DIRECTORY}-ssh-host-key")
"""It is beside the configuration, too. Root owns it, so that the entrance cannot replace it."""
SSH_DATA_DIRECTORY = Path(f"/var/lib/{SSH_UNIT}")
AGENT_SOCKETS = Path(socket_paths.SYSTEM_DIRECTORY, "agent")
USER_CHARS_MAX = 31
ENVOY_GROUP = "proconsul-envoy"
_FIRST_UNPRIVILEGED_PORT = 1024

AGENT_DROP_IN = f"[Service]\nReadWritePaths=-{AGENT_SOCKETS}\n"
ENVOY_SOCKETS = f"""\
SupplementaryGroups={ENVOY_GROUP}
Environment=CONSUL_HTTP_ADDR=unix://{AGENT_SOCKETS}/{socket_paths.HTTP}
Environment=CONSUL_GRPC_ADDR=unix://{AGENT_SOCKETS}/{socket_paths.GRPC}
"""
GATEWAY_RUNTIME = f"RuntimeDirectory={GATEWAY_UNIT}\nRuntimeDirectoryMode=0700\n"

GATEWAY_BY_HAND = (
    f"Run the gateway as the user {GATEWAY_USER} with its groups, and with the content of"
    f" {CONFIG_DIRECTORY}/{GATEWAY_TOKEN_FILE} in CONSUL_HTTP_TOKEN"
)
EDGE_BY_HAND = (
    f"Run the edge as a user of its own in the group {ENVOY_GROUP}, with CAP_NET_BIND_SERVICE, with the"
    f" content of {CONFIG_DIRECTORY}/{EDGE_TOKEN_FILE} in CONSUL_HTTP_TOKEN, and with -admin-bind in a"
    " directory of that user"
)
SSH_BY_HAND = (
    f"Run the SSH entrance as the user {SSH_USER} with its groups, and with the content of"
    f" {CONFIG_DIRECTORY}/{SSH_TOKEN_FILE} in CONSUL_HTTP_TOKEN"
)
GATEWAY_ISOLATION = f"""\
# Envoy may face the internet. Its user is not in the agent's group, and so cannot enter the agent's
# directories. The mounts hide nothing that it could read: they give it a path to its own token.
Group={GATEWAY_USER}
TemporaryFileSystem={CONFIG_DIRECTORY}:ro
BindReadOnlyPaths=-{CONFIG_DIRECTORY}/{GATEWAY_TOKEN_FILE}
"""

_ENVOY_ORDER = """\
# It does not depend on the agent's unit. Envoy keeps passing calls on while the agent is stopped, and
# must not start it. The order lets it drain before the agent stops at a shutdown.
Wants=network-online.target
After=network-online.target proconsul.service
StartLimitIntervalSec=0
"""

_SANDBOX = """\
UMask=0077
LimitNOFILE=65536
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
RemoveIPC=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


@dataclass(frozen=True, slots=True)
class AgentMachine:
    """A machine that runs an agent."""

    name: str
    address: str
    """An IP address, or a template of one (`{{ GetPrivateIP }}`)."""
    is_server: bool
    is_read_replica: bool = False


@dataclass(frozen=True, slots=True)
class DatacenterSettings:
    """What one agent has to know about its datacenter."""

    name: str
    primary: str
    retry_join: Sequence[str] = ()
    bootstrap_expect: int = 0
    primary_gateways: Sequence[str] = ()
    domain: str = defaults.DOMAIN
    has_own_ca: bool = False
    """True if the operator supplies the certificates."""


def config_directory(directory: Path | None) -> Path:
    """Returns the directory of the configuration, for `-dir` or for the system."""
    return directory / "config" if directory else CONFIG_DIRECTORY


def agent_config(
    machine: AgentMachine, datacenter: DatacenterSettings, data: Path = DATA_DIRECTORY
) -> str:
    """Returns the agent's settings without its secrets."""
    server = _server_config(datacenter) if machine.is_server else ""
    if machine.is_read_replica:
        server += "read_replica = true\n"
    return f"""\
# The agent of {machine.name}. Put your own settings into local.hcl, which overrides this file. For example:
#   recursors = ["192.0.2.53"]                        # DNS servers for all other names
#   telemetry {{ prometheus_retention_time = "60s" }}   # {defaults.PROMETHEUS_PATH}
datacenter = {_hcl(datacenter.name)}
primary_datacenter = {_hcl(datacenter.primary)}
domain = {_hcl(datacenter.domain)}
node_name = {_hcl(machine.name)}
data_dir = {_hcl(str(data))}

# RPC and gossip use this address. HTTP, the console, DNS and gRPC listen on 127.0.0.1 only (client_addr).
bind_addr = {_hcl(machine.address)}
retry_join = {_hcl(datacenter.retry_join)}
retry_interval = "5s"
rejoin_after_leave = true
ports {{ grpc = {defaults.GRPC_PORT} }}
ui_config {{ enabled = true }}

{_tls_config(machine, datacenter)}
# Everything needs a token that allows it.
acl {{
  enabled = true
  default_policy = "deny"
  enable_token_persistence = true
  enable_token_replication = true
}}

connect {{
  enabled = true
  enable_mesh_gateway_wan_federation = {_hcl(machine.is_server)}
}}
{server}"""


def snapshots_config(directory: str) -> str:
    """Returns a server's default schedule. With "", the snapshots are in the data directory."""
    storage = f" local_storage {{ path = {_hcl(directory)} }} " if directory else ""
    return f"""
# The leader saves a snapshot every hour. Copy them off this machine, or set aws_storage in a private file.
snapshot_agent {{{storage}}}
"""


def encrypt_to_config(public_keys: Sequence[str]) -> str:
    """Returns the setting by which a rebuilt server keeps encrypting its snapshots."""
    return f"""\
# Written by proconsul setup -from-snapshot, with the public keys of -decrypt-with. You may edit or delete it.
# Keys in other files are added to these. Scheduled snapshots are on while this block exists.
snapshot_agent {{
  snapshot {{ encrypt_to = {_hcl(public_keys)} }}
}}
"""


def sockets_config(directory: Path) -> str:
    """Returns the setting by which the agent serves its Envoys."""
    return f"""\
# Envoys reach the agent here. Any user could listen at its ports while it is stopped.
unix_sockets {{ directory = {_hcl(str(directory))} }}
"""


def proxy_config(url_file: Path) -> str:
    """Returns the setting by which a server and a gateway reach other datacenters through a proxy."""
    return f"""\
# Written by proconsul setup -http-proxy. That file has the proxy's URL and its password.
http_proxy_file = {_hcl(str(url_file))}
"""


def http_proxy_file(directory: Path | None) -> Path:
    """Returns the file with the proxy's URL, for `-dir` or for the system."""
    return config_directory(directory) / "tokens/http-proxy" if directory else HTTP_PROXY_FILE


def ssh_host_key_file(directory: Path | None) -> Path:
    """Returns the file with the entrance's private key, for `-dir` or for the system."""
    return config_directory(directory) / "ssh-host-key" if directory else SSH_HOST_KEY_FILE


def _server_config(datacenter: DatacenterSettings) -> str:
    text = "\nserver = true\n"
    if datacenter.bootstrap_expect:
        text += f"bootstrap_expect = {datacenter.bootstrap_expect}\n"
    if datacenter.name != datacenter.primary:
        return text + f"primary_gateways = {_hcl(datacenter.primary_gateways)}\n"
    return f"""{text}
# Calls to other datacenters go through the local gateways, unless `proconsul config write` changes this.
config_entries {{
  bootstrap = [{{ kind = "proxy-defaults", name = "global", mesh_gateway = {{ mode = "local" }} }}]
}}
"""


def _tls_config(machine: AgentMachine, datacenter: DatacenterSettings) -> str:
    if not datacenter.has_own_ca:
        return """\
# Agents verify each other's certificates, which the servers issue and renew.
agent_ca { enabled = true }
"""
    kind = "server" if machine.is_server else "client"
    return f"""\
# Agents accept only connections whose certificate comes from this CA.
ca_file = "{CONFIG_DIRECTORY}/tls/ca.pem"
cert_file = "{CONFIG_DIRECTORY}/tls/{kind}.pem"
key_file = "{CONFIG_DIRECTORY}/tls/{kind}-key.pem"
verify_incoming = true
verify_outgoing = true
verify_server_hostname = true
"""


def secrets_config(gossip_key: str, tokens: Mapping[str, str]) -> str:
    """Returns the settings that only the agent may read. `tokens` has the keys of `acl.tokens`."""
    return f"encrypt = {_hcl(gossip_key)}\nacl {{\n{_block('tokens', tokens)}}}\n"


def first_start_config(management_token: str, tokens: Mapping[str, str]) -> str:
    """Returns the settings by which a federation's first server creates the first tokens."""
    management = _block("tokens", {"initial_management": management_token})
    return f"""\
# The first server creates these tokens once. Delete this file after it has started.
acl {{
{management}{_block("initial_tokens", tokens)}}}
"""


def _block(name: str, values: Mapping[str, str]) -> str:
    lines = "".join(f"    {_hcl_key(key)} = {_hcl(value)}\n" for key, value in values.items())
    return f"  {name} {{\n{lines}  }}\n"


def _hcl(value: bool | Sequence[str]) -> str:
    """Returns an HCL literal. `${` is escaped, or HCL would read on past the closing quote."""
    return json.dumps(value, ensure_ascii=False).replace("${", r"\u0024{")


def _hcl_key(key: str) -> str:
    return key if re.fullmatch("[a-z_]+", key) else _hcl(key)


def _unit_word(text: str) -> str:
    """Quotes one word of a unit (systemd.syntax(7)). Raises `CommandError` for control characters."""
    if not text.isprintable():
        raise CommandError(f"{text!r} cannot be written into a unit: remove its control characters")
    if re.fullmatch(r"[\w@+=:,./-]+", text, re.ASCII):
        return text
    return "'" + text.replace("\\", r"\\").replace("'", r"\'").replace("%", "%%") + "'"


def admin_socket(unit: str) -> str:
    """Returns the path of the admin interface of a gateway's or a sidecar's unit."""
    return f"/run/{unit.replace('@', '-')}/admin.sock"


def agent_unit(program: str) -> str:
    """Returns the agent's systemd unit. `program` is the absolute path of the command."""
    return f"""\
[Unit]
Description=proconsul agent
Wants=network-online.target {FIREWALL_UNIT}.service
After=network-online.target

[Service]
# The unit is active once the agent serves requests. A large state may take long to load
Type=notify
TimeoutStartSec=infinity
{_firewall_hook(program)}
ExecStart={_unit_word(program)} agent -config-dir {CONFIG_DIRECTORY}
ExecReload={_unit_word(program)} validate -quiet {CONFIG_DIRECTORY}
# A minimal system has no /bin/kill
ExecReload=/bin/sh -c 'kill -HUP $$MAINPID'
Restart=on-failure
# The status of an agent whose machine was replaced
RestartPreventExitStatus={os.EX_CONFIG}
RestartSec=2
# Leaving the cluster takes 30 s at most
TimeoutStopSec=45
KillMode=mixed
StateDirectory=proconsul
StateDirectoryMode=0700
# In memory, for a file that changes too often for a flash disk
RuntimeDirectory=proconsul-agent
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=restart
# For scheduled snapshots, if it exists
ReadWritePaths=-/var/backups/proconsul
LogsDirectory=proconsul
LogsDirectoryMode=0750

# The agent needs the network and its own directories. Scripts of health checks run with the same
# limits. For DNS on port 53 give it CAP_NET_BIND_SERVICE in both capability settings.
CapabilityBoundingSet=
AmbientCapabilities=
User={USER}
Group={USER}
{_SANDBOX}"""


def gateway_drop_in(command: Sequence[str]) -> str:
    """Returns the settings that replace the gateway's command, and give it its sockets."""
    return f"[Service]\n{GATEWAY_RUNTIME}{_envoy_settings(GATEWAY_UNIT, command)}"


def edge_drop_in(command: Sequence[str]) -> str:
    """Returns the settings that replace the edge's command, and give it its sockets."""
    return f"[Service]\n{_envoy_settings(EDGE_UNIT, command)}"


def _envoy_settings(unit: str, command: Sequence[str]) -> str:
    return ENVOY_SOCKETS + _replace_command(
        (*command, "-admin-bind", f"unix://{admin_socket(unit)}")
    )


def ssh_drop_in(command: Sequence[str], port: int) -> str:
    """Returns the settings that replace the entrance's command, and let it bind its port."""
    text = f"[Service]\n{_replace_command(command)}"
    if port < _FIRST_UNPRIVILEGED_PORT:
        text += (
            "CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n"
        )
    return text


def _replace_command(command: Sequence[str]) -> str:
    line = " ".join(map(_unit_word, command)).replace("$", "$$")
    return f"ExecStart=\nExecStart={line}\n"


def sidecar_drop_in(service: str, program: str) -> str:
    """Returns the settings that give a sidecar the agent's sockets, and a user name that is short enough."""
    text = f"[Service]\n{ENVOY_SOCKETS}"
    if len(f"sidecar-{service}") > USER_CHARS_MAX:
        text += f"User=sidecar_{hashlib.sha256(service.encode()).hexdigest()[:20]}\n"
    if service == SHARED_ID:
        text += f"""\
# These run as root, because they act with the token of each external service.
ExecStartPost=
ExecStartPost=-+{_unit_word(program)} services undrain -hook -timeout 60s %i
ExecStop=
ExecStop=-+{_unit_word(program)} services drain -hook -timeout 30s %i
"""
    return text


def dns_drop_in(server: str, domain: str) -> str:
    """Returns the settings by which systemd-resolved sends a domain to `server`, a host and port."""
    words = map(_unit_word, (f"SERVER={server}", f"DOMAIN={domain}"))
    return f"[Service]\nEnvironment={' '.join(words)}\n"


def units(program: str) -> dict[str, str]:
    """Returns all units by name. `program` is the absolute path of the command."""
    return {
        AGENT_UNIT: agent_unit(program),
        GATEWAY_UNIT: _gateway_unit(program),
        EDGE_UNIT: _edge_unit(program),
        SSH_UNIT: _ssh_unit(program),
        SIDECAR_UNIT: _sidecar_unit(program),
        DNS_UNIT: _DNS_UNIT,
        FIREWALL_UNIT: _firewall_unit(program),
    }


def _firewall_unit(program: str) -> str:
    return f"""\
[Unit]
Description=proconsul's rules in nftables
StartLimitIntervalSec=0

[Service]
# It restores our tables after a flush. They stay in force when it stops. The units that need it start it.
ExecStart={_unit_word(program)} services firewall -watch
# It exits only if it cannot work at all, as when a failed upgrade has gone back to the previous release.
Restart=on-abnormal
RestartSec=1

# It runs as root, listens at no port, and reads the agent's files.
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_DAC_OVERRIDE
NoNewPrivileges=yes
ProtectSystem=strict
ReadWritePaths=/run -{CONFIG_DIRECTORY}
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
ProtectControlGroups=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM
"""


def _firewall_hook(program: str) -> str:
    return f"""\
# This runs as root, and restores the rules that keep other local users from our ports.
ExecStartPre=-+{_unit_word(program)} services firewall"""


def _drain_hooks(program: str, arguments: str) -> str:
    return f"""\
# A stop first moves the calls elsewhere, and a start returns when callers can come back.
# Both commands run as Envoy's user, and their failure does not fail the unit.
ExecStartPost=-{_unit_word(program)} services undrain -hook -timeout 60s {arguments}
ExecStop=-{_unit_word(program)} services drain -hook -timeout 30s \\
  -admin-addr unix://${{RUNTIME_DIRECTORY}}/admin.sock {arguments}
TimeoutSec=120"""


def _gateway_unit(program: str) -> str:
    return f"""\
[Unit]
Description=proconsul mesh gateway
{_ENVOY_ORDER}
[Service]
# `proconsul setup` replaces this in a drop-in, with the addresses of the machine.
ExecStart={_unit_word(program)} connect envoy -gateway=mesh -register -expose-servers \\
  -address '{{{{ GetPrivateIP }}}}:8443' -token-file {CONFIG_DIRECTORY}/{GATEWAY_TOKEN_FILE} \\
  -admin-bind unix://{admin_socket(GATEWAY_UNIT)}
{_drain_hooks(program, f"-token-file {CONFIG_DIRECTORY}/{GATEWAY_TOKEN_FILE} mesh-gateway")}
{GATEWAY_RUNTIME}Restart=always
RestartSec=2

# The WAN address may have a port such as 443.
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
AmbientCapabilities=CAP_NET_BIND_SERVICE
# Envoy calls this, and @system-service does not include it.
SystemCallFilter=mincore

User={GATEWAY_USER}
{GATEWAY_ISOLATION}
# At a relay, each call to an outbound-only site takes four or more descriptors.
{_SANDBOX.replace("LimitNOFILE=65536", "LimitNOFILE=262144")}"""


def _edge_unit(program: str) -> str:
    return f"""\
[Unit]
Description=proconsul edge
{_ENVOY_ORDER}
[Service]
# `proconsul setup` replaces this in a drop-in, with the addresses of the machine.
ExecStart={_unit_word(program)} connect envoy -gateway=api -service edge \\
  -token-file - -admin-bind unix://{admin_socket(EDGE_UNIT)}
{_drain_hooks(program, "-token-file - edge")}
Restart=always
RestartSec=2

# Envoy faces the internet, and holds private keys. It shares its user with no other program.
DynamicUser=yes
User={EDGE_UNIT}
# Only root can open this file.
StandardInput=file:{CONFIG_DIRECTORY}/{EDGE_TOKEN_FILE}
RuntimeDirectory={EDGE_UNIT}
RuntimeDirectoryMode=0700
LimitCORE=0
# It listens at the ports 80 and 443.
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
AmbientCapabilities=CAP_NET_BIND_SERVICE
SystemCallFilter=mincore
# Each of the 50,000 connections of clients may need another one to a backend.
{_SANDBOX.replace("LimitNOFILE=65536", "LimitNOFILE=262144")}"""


def _ssh_unit(program: str) -> str:
    return f"""\
[Unit]
Description=proconsul SSH entrance
# It does not depend on the agent's unit, so that a restart of the agent ends no session.
Wants=network-online.target {FIREWALL_UNIT}.service
After=network-online.target proconsul.service
StartLimitIntervalSec=0

[Service]
Type=notify
{_firewall_hook(program)}
# `proconsul setup` replaces this in a drop-in, with the port of the machine.
ExecStart={_unit_word(program)} connect entrance -token-file - \\
  -host-key-file {SSH_HOST_KEY_FILE} -data-dir {SSH_DATA_DIRECTORY}
Restart=always
RestartSec=2
# One process serves everybody. If it hangs or grows beyond its limits, it is replaced.
WatchdogSec=30
MemoryMax=1G
MemorySwapMax=0

# It faces the internet. Its user is not in the agent's group, and so cannot enter the agent's directories.
# The user is not dynamic, because the firewall refuses it by its ID.
User={SSH_USER}
Group={SSH_USER}
# Only root can open this file.
StandardInput=file:{CONFIG_DIRECTORY}/{SSH_TOKEN_FILE}
StateDirectory={SSH_DATA_DIRECTORY.name}
StateDirectoryMode=0700
ProtectProc=invisible
LimitCORE=0
CapabilityBoundingSet=
AmbientCapabilities=
{_SANDBOX}"""


def _sidecar_unit(program: str) -> str:
    return f"""\
[Unit]
Description=proconsul sidecar of %i
Wants={FIREWALL_UNIT}.service
{_ENVOY_ORDER}
[Service]
# This runs as root. If it moves an external service into the shared Envoy, this unit is skipped.
ExecCondition=+/bin/sh -c '! (grep -qs external_host "$$1" && "$$0" services move %i)' \\
  {_unit_word(program)} {CONFIG_DIRECTORY}/service-%i.json
{_firewall_hook(program)}
# If that fails, Envoy still takes inbound calls, and the agent keeps its upstreams closed.
Environment={closed_upstreams.VARIABLE}=%i
# `proconsul services add` gives the agent's addresses in a drop-in.
ExecStart={_unit_word(program)} connect envoy -sidecar-for %i \\
  -token-file - -admin-bind unix://${{RUNTIME_DIRECTORY}}/admin.sock
{_drain_hooks(program, "-token-file - %i")}
# This runs as root, and restores the upstreams' names in /etc/hosts, which cloud-init may have rewritten.
ExecStartPost=-+{_unit_word(program)} services names
Restart=always
RestartSec=2

# Each sidecar has a user of its own. Only that user can read its token and reach its admin interface.
DynamicUser=yes
User=sidecar-%i
# systemd opens the file. Unlike LoadCredential, this also works in containers.
StandardInput=file:{CONFIG_DIRECTORY}/{SERVICE_TOKEN_PREFIX}%i
RuntimeDirectory=proconsul-sidecar-%i
RuntimeDirectoryMode=0700
# The name of an upstream may have a port such as 80.
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
AmbientCapabilities=CAP_NET_BIND_SERVICE
SystemCallFilter=mincore
{_SANDBOX}"""


_DNS_UNIT = """\
[Unit]
Description=proconsul's domain in systemd-resolved
After=systemd-resolved.service
PartOf=systemd-resolved.service

[Service]
# systemd-resolved sends all names to its global servers. Only the server of a link can be limited to
# one domain, and the link needs an address. `proconsul setup` sets SERVER and DOMAIN in a drop-in.
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'ip link add proconsul0 type dummy 2> /dev/null || ip link add proconsul0 type bridge'
ExecStart=ip address add 169.254.86.1/32 scope global dev proconsul0
ExecStart=ip link set proconsul0 multicast off up
ExecStart=resolvectl default-route proconsul0 no
ExecStart=resolvectl dnssec proconsul0 no
ExecStart=resolvectl dnsovertls proconsul0 no
ExecStart=resolvectl domain proconsul0 ~${DOMAIN}
ExecStart=resolvectl dns proconsul0 ${SERVER}
ExecStopPost=-ip link delete proconsul0

[Install]
WantedBy=multi-user.target systemd-resolved.service
"""
