"""`agent` reads the configuration and starts an agent; `validate` checks whether one would start."""

import gc
import sys
import syslog
from copy import replace

from proconsul import CONSUL_VERSION, VERSION
from proconsul.cli.command import command, err, out
from proconsul.config.agent_flags import agent_flags
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.runtime import systemd
from proconsul.runtime.lean_modules import import_without, lean_imports
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.errors import ConfigError
lazy from proconsul.app.agent import run as run_agent
lazy from proconsul.cli.agent.address_wait import load_with_addresses
lazy from proconsul.config.load import load_config
lazy from proconsul.config.node_id import resolve_node_id
lazy from proconsul.host.own_files import find_fallback
lazy from proconsul.settings.agent import AgentConfig

_LEAN_PACKAGES = (
    "proconsul",
    "asyncio",
    "cryptography",
    "envoy",
    "google",
    "h2",
    "hpack",
    "hyperframe",
    "xds",
)


@command(*agent_flags())
def run(parsed: Parsed) -> int:
    """Runs an agent until a signal or `proconsul leave` stops it. With -server it is a
    server, otherwise a client.

    $ proconsul agent -dev
    $ proconsul agent -config-dir /etc/consul.d
    """
    import_without("shutil", "bz2", "lzma", "compression.zstd")  # It would map their libraries.
    with lean_imports(*_LEAN_PACKAGES):
        return _run(parsed)


def _run(parsed: Parsed) -> int:
    fallback = None
    try:
        fallback = find_fallback(parsed.argv)
        if (loaded := load_with_addresses(parsed.argv, _warn, fallback)) is None:
            return 0
        config, warnings = loaded
        node_id = resolve_node_id(config)
    except (ConfigError, OSError) as error:
        if fallback is not None:
            fallback.note_failed(error)
        raise CommandError(_at(syslog.LOG_ERR, f"==> {error}")) from None
    for warning in warnings:
        _warn(warning)
    out("==> Starting Consul agent...")
    out(banner(config, node_id))
    out("\n==> Log data will now stream in as it occurs:\n")

    # The start creates many objects that stay. `app.agent` turns collection on again afterwards.
    gc.disable()
    # This loads most of the program, so it comes after the help and the first lines.
    return run_agent(replace(config, node_id=node_id), warnings, fallback)


def _warn(text: str) -> None:
    out(_at(syslog.LOG_WARNING, f"==> {text}"))


def _at(priority: int, text: str) -> str:
    is_service = systemd.is_journal(sys.stdout) and systemd.is_journal(sys.stderr)
    return systemd.with_priority(priority, text) if is_service else text


def banner(config: AgentConfig, node_id: str) -> str:
    """Returns the summary of an agent's settings, in Consul's format. Some tests parse it."""
    ports = config.ports
    addresses = config.addresses
    outgoing = config.tls.verify_outgoing
    auto_encrypt = config.auto_encrypt
    rows = {
        "Version": f"'{CONSUL_VERSION}' (proconsul {VERSION})",
        "Node ID": f"'{node_id}'",
        "Node name": f"'{config.node_name}'",
        "Datacenter": f"'{config.datacenter}' (Segment: '{'<all>' if config.server else ''}')",
        "Server": f"{_bool(config.server)} (Bootstrap: {_bool(config.bootstrap)})",
        "Client Addr": f"[{' '.join(config.addresses.client)}] (HTTP: {ports.http},"
        f" HTTPS: {ports.https}, gRPC: {ports.grpc}, gRPC-TLS: {ports.grpc_tls}, DNS: {ports.dns})",
        "Cluster Addr": f"{addresses.advertise} (LAN: {ports.serf_lan}, WAN: {ports.serf_wan})",
        "ACL Enabled": _bool(config.acl.enabled),
        "Encrypt": f"Gossip: {_bool(config.encrypt.key is not None)}, TLS-Outgoing:"
        f" {_bool(outgoing)}, TLS-Incoming: {_bool(config.tls.verifies_incoming_rpc)},"
        f" Auto-Encrypt-TLS: {_bool(auto_encrypt.tls or auto_encrypt.allow_tls)}",
    }
    return "\n".join(f"{name:>16}: {value}" for name, value in rows.items())


def _bool(value: bool) -> str:
    return "true" if value else "false"


@command(
    string_flag("config-format", "Read all files as 'hcl' or 'json', whatever their names are."),
    bool_flag("quiet", "Print nothing if the configuration is valid."),
    usage="[options] FILE_OR_DIRECTORY...",
)
def validate(parsed: Parsed) -> None:
    """Checks configuration files as the agent does when it starts, without starting
    one. All files that the agent gets must be given together.

    $ proconsul validate /etc/proconsul
    $ proconsul validate common.hcl server.hcl

    Files that the configuration names, such as certificates, need not be on this
    machine: what is missing here is a warning.
    """
    # The exit status is 1 if an agent would refuse them.
    if not parsed.args:
        raise CommandError("Must specify at least one config file or directory")
    format_ = parsed["config-format"]
    if format_ not in ("", "hcl", "json"):
        raise CommandError("-config-format must be either 'hcl' or 'json'")
    flags = [part for path in parsed.args for part in ("-config-file", path)]
    with error_prefix(_at(syslog.LOG_ERR, "Config validation failed"), ConfigError):
        loaded = load_config(
            [*flags, *(("-config-format", format_) if format_ else ())], to_run_here=False
        )
    if not parsed["quiet"]:
        for warning in loaded.warnings:
            err(warning)
        out("Configuration is valid!")
