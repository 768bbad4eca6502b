"""Converts merged settings to `AgentConfig`, and computes the values that depend on several settings.

A setting that stands alone needs no code here. `validate` finds contradictions.
"""

from collections.abc import Callable
from copy import replace

from proconsul.config import (
    agent_ca,
    audit,
    auto_config,
    auto_encrypt,
    snapshot_agent,
    sockaddr,
    tls,
    ui_metrics,
)
from proconsul.config.addresses import AddressBuilder, is_any
from proconsul.config.definitions import (
    bootstrap_entries,
    check_body,
    malformed_addresses,
    service_body,
    without_later_settings,
)
from proconsul.config.merge import Merged
from proconsul.settings.acl import AclSettings
from proconsul.settings.agent import AgentConfig
from proconsul.settings.network import Ports
from proconsul.settings.raft import RaftSection
from proconsul.settings.telemetry import Logging, Telemetry
from proconsul.util.address import is_ip

GRPC_TLS_PORT = 8503


def build(
    merged: Merged,
    warnings: list[str],
    *,
    dev_mode: bool = False,
    interfaces: Callable[[], list[sockaddr.Interface]],
    hostname: Callable[[], str],
) -> AgentConfig:
    """Builds one configuration. Raises SettingError for values that are invalid or cannot be converted.

    `interfaces` and `hostname` return the machine's values, or a test's.
    """
    config = merged.read(AgentConfig)
    config = replace(
        _in_dev_mode(config, merged) if dev_mode else config,
        node_name=(config.node_name or hostname()).strip(),
        tls=agent_ca.between_agents(tls.between_agents(merged), merged),
        tls_https=agent_ca.with_files(tls.of_port(merged, "https"), merged),
        tls_grpc=agent_ca.with_files(tls.of_port(merged, "grpc"), merged),
        grpc_tls_is_explicit=merged.is_set("ports.grpc_tls"),
        verify_incoming_is_explicit=tls.sets_verify_incoming(merged),
        auto_encrypt=auto_encrypt.build(config.auto_encrypt, warnings),
    )
    addresses = AddressBuilder(merged, _ports(config, merged, warnings), interfaces)
    config = replace(
        _with_implied(_with_addresses(config, addresses), merged, warnings),
        locality=merged.get("locality", {}),
        ui_metrics=ui_metrics.build(config.ui_metrics, merged),
        raft=_raft(config.raft, warnings),
        auto_config=auto_config.build(config.auto_config, merged),
        snapshot_agent=snapshot_agent.build(merged, warnings),
        audit=audit.build(config.audit, merged, warnings),
        acl=_acl(config.acl, merged),
        telemetry=_telemetry(config.telemetry, warnings),
        log=_logging(config.log),
    )
    config = tls.with_legacy_grpc(_with_definitions(config, merged), merged, warnings)
    warnings += malformed_addresses(config.service_definitions)
    return _with_peering_port(config, merged, addresses)


def _in_dev_mode(config: AgentConfig, merged: Merged) -> AgentConfig:
    raft = replace(
        config.raft,
        election_timeout_s=0.052,
        heartbeat_timeout_s=0.035,
        leader_lease_timeout_s=0.020,
    )
    ui = config.ui if merged.is_set("ui_config.enabled") else replace(config.ui, enabled=True)
    return replace(config, dev_mode=True, raft=raft, ui=ui, coordinate_update_period_s=0.1)


def _with_implied(config: AgentConfig, merged: Merged, warnings: list[str]) -> AgentConfig:
    """Applies the defaults that depend on other settings, and turns on what other settings need."""
    if config.bootstrap_expect == 1:
        warnings.append("BootstrapExpect is set to 1; this is the same as Bootstrap mode.")
        config = replace(config, bootstrap=True, bootstrap_expect=0)
    primary = config.primary_datacenter or merged.get("acl_datacenter") or config.datacenter
    local_scripts = merged.get("enable_local_script_checks", config.checks.enable_script_checks)
    has_mesh = config.connect.enabled or config.auto_encrypt.allow_tls
    return replace(
        config,
        primary_datacenter=primary.lower(),
        leave_on_terminate=merged.get("leave_on_terminate", not config.server),
        may_postpone_leave=not merged.get("leave_on_terminate", False),
        limits_rejoin_age=bool(merged.get("server_rejoin_age_max")) or not config.agent_ca.enabled,
        skip_leave_on_interrupt=merged.get("skip_leave_on_interrupt", config.server),
        checks=replace(config.checks, enable_local_script_checks=local_scripts),
        connect=replace(config.connect, enabled=has_mesh),
        ui=replace(config.ui, enabled=config.ui.enabled or bool(config.ui.dir)),
    )


def _with_addresses(config: AgentConfig, addresses: AddressBuilder) -> AgentConfig:
    expand = addresses.expand_strings
    return replace(
        config,
        ports=addresses.ports,
        addresses=addresses.build(),
        primary_gateways=expand("primary_gateways"),
        join_lan=replace(config.join_lan, retry_join=expand("retry_join") + expand("start_join")),
        join_wan=replace(
            config.join_wan, retry_join=expand("retry_join_wan") + expand("start_join_wan")
        ),
        dns=replace(config.dns, recursors=tuple(dict.fromkeys(expand("recursors")))),
    )


def _with_definitions(config: AgentConfig, merged: Merged) -> AgentConfig:
    source = merged.origin("services")
    services = (without_later_settings(tree, source) for tree in config.service_definitions)
    checks = config.check_definitions
    entries = config.config_entries
    return replace(
        config,
        service_definitions=tuple(service_body(tree, source) for tree in services),
        check_definitions=tuple(check_body(tree, merged.origin("checks")) for tree in checks),
        config_entries=bootstrap_entries(entries, merged.origin("config_entries.bootstrap")),
    )


def _ports(config: AgentConfig, merged: Merged, warnings: list[str]) -> Ports:
    """Opens the default port for gRPC with TLS, and closes those that lack a certificate.

    Programs with Consul's Go test kit always set `ports.https`, but never a certificate.
    """
    ports = config.ports
    for name in ("sidecar", "expose"):
        if getattr(ports, f"{name}_max_port") < getattr(ports, f"{name}_min_port"):
            message = f"{name}_min_port must be less than {name}_max_port"
            raise merged.error(f"ports.{name}_min_port", message, "To disable, set both to zero")
    has_no_grpc = ports.grpc < 0 and not config.grpc_tls_is_explicit
    if config.server and config.tls_grpc.has_certificate and has_no_grpc:
        ports = replace(ports, grpc_tls=GRPC_TLS_PORT)
    for name, files in (("https", config.tls_https), ("grpc_tls", config.tls_grpc)):
        if getattr(ports, name) > 0 and not (files.has_certificate or config.auto_encrypt.tls):
            for_peers = name == "grpc_tls" and config.server and config.connect.enabled
            served = "serves at most cluster peers" if for_peers else "is not served"
            warnings.append(
                f"ports.{name} = {getattr(ports, name)} {served}: there is no certificate."
                " Set cert_file and key_file, or remove the port"
            )
            ports = replace(ports, **{name: -1})
    return ports


def _with_peering_port(config: AgentConfig, merged: Merged, builder: AddressBuilder) -> AgentConfig:
    """Peers need neither a certificate in a file, nor a `client_addr` that other machines reach.

    They dial the advertised address. Unless `addresses.grpc_tls` is set, a server listens there for them.
    """
    own = config.addresses
    port = config.ports.grpc_tls if own.grpc_tls else merged.get("ports.grpc_tls", GRPC_TLS_PORT)
    if not (config.server and config.connect.enabled and config.peering.enabled and port > 0):
        return config
    shared = {address[0] for address in own.grpc_tls if not isinstance(address, str)}
    default = own.advertise if shared and is_any(own.bind) else own.bind
    hosts = set(builder.many("addresses.grpc_tls") or [default]) - shared
    listeners = () if any(map(is_any, shared)) else sorted(filter(is_ip, hosts))
    own = replace(own, peering=tuple((host, port) for host in listeners))
    return replace(config, addresses=own, peering_port=port)


def _raft(raft: RaftSection, warnings: list[str]) -> RaftSection:
    # Version 2 was the default before Consul 1.0. Its servers also understand version 3.
    if raft.protocol != (current := RaftSection().protocol):
        warnings.append(f"raft_protocol = {raft.protocol} is out of date: {current} is used")
    return replace(
        raft,
        protocol=current,
        election_timeout_s=raft.election_timeout_s * raft.multiplier,
        heartbeat_timeout_s=raft.heartbeat_timeout_s * raft.multiplier,
        leader_lease_timeout_s=raft.leader_lease_timeout_s * raft.multiplier,
    )


def _acl(acl: AclSettings, merged: Merged) -> AclSettings:
    """Before Consul 1.4, naming the datacenter turned ACLs on, and a token turned replication on."""
    if not merged.is_set("acl.enabled"):
        acl = replace(acl, enabled=bool(merged.origin("acl_datacenter")))
    if not merged.is_set("acl.enable_token_replication"):
        acl = replace(acl, enable_token_replication=bool(merged.origin("acl_replication_token")))
    return replace(acl, initial_tokens=merged.get("acl.initial_tokens", {}))


def _telemetry(telemetry: Telemetry, warnings: list[str]) -> Telemetry:
    allowed: list[str] = []
    blocked: list[str] = []
    for rule in telemetry.prefix_filter:
        if not rule:
            warnings.append("Cannot have empty filter rule in prefix_filter")
        elif rule[0] not in "+-":
            warnings.append(f"Filter rule must begin with either '+' or '-': \"{rule}\"")
        else:
            (allowed if rule[0] == "+" else blocked).append(rule[1:])
    return replace(telemetry, allowed_prefixes=tuple(allowed), blocked_prefixes=tuple(blocked))


def _logging(log: Logging) -> Logging:
    if log.enable_syslog and log.syslog_facility:
        return log
    return replace(log, enable_syslog=False, syslog_facility=Logging().syslog_facility)
