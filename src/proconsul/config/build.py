"""Converts merged settings to `AgentConfig`. `validate` finds contradictions between them."""

from __future__ import annotations

import base64
import ipaddress
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import NODEFAULT
from msgspec.structs import replace

from proconsul.config import (
    agent_ca,
    audit,
    auto_config,
    auto_encrypt,
    model,
    snapshot_agent,
    sockaddr,
    tls,
    ui_metrics,
)
from proconsul.config.addresses import AddressBuilder
from proconsul.config.decode import Tree
from proconsul.config.defaults import (
    DEV_RAFT_TIMEOUTS_S,
    MAX_RAFT_MULTIPLIER,
    RAFT_TIMEOUTS_S,
    default_source,
)
from proconsul.config.definitions import (
    bootstrap_entries,
    check_body,
    service_body,
    without_later_settings,
)
from proconsul.config.merge import Merged, merge
from proconsul.util import defaults
from proconsul.util.defaults import GRPC_TLS_PORT
from proconsul.util.naming import go_name
from proconsul.util.section import Section

_UNLIMITED = 1 << 62
"""Go's value for a negative number of log entries, approximately."""
_ZEROS = {"bool": False, "str": "", "int": 0, "float": 0.0, "tuple": (), "Mapping": {}}


Kind = TypeVar("Kind", bound=Section)


def section(kind: type[Kind], get: Callable[[str, Any], Any], **others: Any) -> Kind:
    """Returns settings as an object of `kind`. Its fields have the same names, but durations end with `_s`.

    A setting without a value has the default of its field, or else Go's zero value. `others` are the fields
    that follow another rule.
    """
    defaults = kind.__struct_defaults__
    given = dict(zip(kind.__struct_fields__[-len(defaults) :], defaults, strict=False))
    for name in kind.__struct_fields__:
        if name not in others:
            zero = _ZEROS.get(kind.__annotations__[name].partition("[")[0])
            default = given.get(name, NODEFAULT)
            value = get(name.removesuffix("_s"), zero if default is NODEFAULT else default)
            others[name] = tuple(value) if isinstance(value, list) else value
    return kind(**others)


class Builder:
    """Builds one configuration. `interfaces` and `hostname` return the machine's values, or a test's."""

    def __init__(
        self,
        merged: Merged,
        warnings: list[str],
        *,
        dev_mode: bool = False,
        interfaces: Callable[[], list[sockaddr.Interface]],
        hostname: Callable[[], str],
    ) -> None:
        self._m = merged
        self._warnings = warnings
        self._dev = dev_mode
        self._interfaces = interfaces
        self._hostname = hostname
        self._defaults = merge([default_source()])

    def _either(self, *names: str, default: Any = "") -> Any:
        """Returns a setting with several spellings, the newest first.

        The first one that a user has set counts.
        """
        for name in names:
            if self._m.origin(name):
                return self._m.get(name)
        return next((v for name in names if (v := self._m.get(name)) is not None), default)

    def _positive(self, key: str) -> Any:
        """Returns a setting. Like Consul, it replaces 0 and negative numbers by the default."""
        value = self._m.get(key, 0)
        return value if value > 0 else self._defaults.get(key)

    def build(self) -> model.AgentConfig:
        """Builds the configuration. Raises SettingError for values that cannot be converted."""
        get = self._m.get
        tls_https = agent_ca.with_files(tls.of_port(self._m, "https"), self._m)
        tls_grpc = agent_ca.with_files(tls.of_port(self._m, "grpc"), self._m)
        automatic = auto_encrypt.build(get("auto_encrypt", {}), self._warnings)
        ports = self._ports()
        grpc_tls_is_explicit = bool(self._m.origin("ports.grpc_tls"))
        server = get("server")
        if server and tls_grpc.has_certificate and ports.grpc < 0 and not grpc_tls_is_explicit:
            ports = replace(ports, grpc_tls=GRPC_TLS_PORT)
        if not automatic.tls:
            ports = self._without_tls(ports, https=tls_https, grpc_tls=tls_grpc)
        addresses = AddressBuilder(self._m, ports, self._interfaces)
        datacenter = get("datacenter", "").lower()
        bootstrap, expect = get("bootstrap", False), get("bootstrap_expect", 0)
        if expect == 1:
            self._warnings.append(
                "BootstrapExpect is set to 1; this is the same as Bootstrap mode."
            )
            bootstrap, expect = True, 0
        primary = get("primary_datacenter", "") or get("acl_datacenter", "")
        ui_dir = self._either("ui_config.dir", "ui_dir")
        ui_path = self._either("ui_config.content_path", "ui_content_path") or "ui"
        config = section(
            model.AgentConfig,
            get,
            node_name=(get("node_name") or self._hostname()).strip(),
            node_id=get("node_id", "").lower(),
            datacenter=datacenter,
            primary_datacenter=primary.lower() or datacenter,
            bootstrap=bootstrap,
            bootstrap_expect=expect,
            dev_mode=self._dev,
            addresses=addresses.build(),
            ports=ports,
            primary_gateways=addresses.expand_strings("primary_gateways"),
            join_lan=self._join(addresses, ""),
            join_wan=self._join(addresses, "_wan"),
            leave_on_terminate=get("leave_on_terminate", not server),
            skip_leave_on_interrupt=get("skip_leave_on_interrupt", server),
            leave_drain_time_s=self._positive("performance.leave_drain_time"),
            rpc_hold_timeout_s=get("performance.rpc_hold_timeout"),
            grpc_keepalive_interval_s=self._positive("performance.grpc_keepalive_interval"),
            grpc_keepalive_timeout_s=self._positive("performance.grpc_keepalive_timeout"),
            rpc_protocol=get("protocol") or self._defaults.get("protocol"),
            coordinate_update_period_s=0.1 if self._dev else defaults.COORDINATE_UPDATE_S,
            # Files may have these keys, but cannot change them (`schema.FIXED`).
            ae_interval_s=defaults.ANTI_ENTROPY_S,
            sync_coordinate_interval_min_s=defaults.COORDINATE_MIN_S,
            sync_coordinate_rate_target=defaults.COORDINATE_RATE,
            enable_ui=bool(ui_dir) or self._either("ui_config.enabled", "ui", default=self._dev),
            ui_content_path=f"/{ui_path.strip('/')}/",
            ui_dir=ui_dir,
            ui_metrics=ui_metrics.build(self._m),
            raft=self._raft(),
            gossip_lan=section(model.GossipTuning, get("gossip_lan").get),
            gossip_wan=section(model.GossipTuning, get("gossip_wan").get),
            tls=agent_ca.between_agents(tls.between_agents(self._m), self._m),
            tls_https=tls_https,
            tls_grpc=tls_grpc,
            grpc_tls_is_explicit=grpc_tls_is_explicit,
            encrypt=self._encryption(),
            connect=self._connect(),
            auto_config=auto_config.build(self._m),
            auto_encrypt=automatic,
            agent_ca=section(model.AgentCaSection, get("agent_ca", {}).get),
            snapshot_agent=snapshot_agent.build(self._m, self._warnings),
            audit=audit.build(self._m, self._warnings),
            limits=self._limits(),
            acl=self._acl(),
            autopilot=section(
                model.AutopilotSection,
                get("autopilot").get,
                server_health_interval_s=0.010 if self._dev else 2.0,
            ),
            telemetry=self._telemetry(),
            http=self._http(),
            dns=self._dns(addresses),
            log=self._logging(),
            cache=section(model.CacheSection, get("cache", {}).get),
            checks=self._checks(),
            service_definitions=tuple(self._service(tree) for tree in get("services", ())),
            check_definitions=tuple(
                check_body(tree, self._m.origin("checks")) for tree in get("checks", ())
            ),
            config_entries=bootstrap_entries(
                get("config_entries.bootstrap", ()),
                self._m.origin("config_entries.bootstrap"),
            ),
            central_service_config=get("enable_central_service_config"),
        )
        return tls.with_legacy_grpc(config, self._m, self._warnings)

    def _service(self, tree: Tree) -> dict[str, Any]:
        source = self._m.origin("services")
        return service_body(without_later_settings(tree, source), source)

    def _ports(self) -> model.Ports:
        values: dict[str, int] = {}
        for name in model.Ports.__struct_fields__:
            port = self._m.get(f"ports.{name}")
            if port > 65535:
                raise self._m.error(
                    f"ports.{name}",
                    f"ports.{name}: invalid port: {port}",
                    "Give a port between 1 and 65535, or -1 to disable it",
                )
            values[name] = port if port > 0 else -1
        for name in ("sidecar", "expose"):
            if values[f"{name}_max_port"] < values[f"{name}_min_port"]:
                raise self._m.error(
                    f"ports.{name}_min_port",
                    f"{name}_min_port must be less than {name}_max_port",
                    "To disable, set both to zero",
                )
        return model.Ports(**values)

    def _without_tls(self, ports: model.Ports, **settings: model.Tls) -> model.Ports:
        """Disables ports that would refuse every connection because there is no certificate.

        Programs with Consul's Go test kit always set `ports.https`, but never a certificate.
        """
        given = [
            name
            for name in settings
            if getattr(ports, name) > 0 and not settings[name].has_certificate
        ]
        for name in given:
            self._warnings.append(
                f"ports.{name} = {getattr(ports, name)} is not served: there is no certificate."
                " Set cert_file and key_file, or remove the port"
            )
        return replace(ports, **dict.fromkeys(given, -1))

    def _join(self, addresses: AddressBuilder, suffix: str) -> model.JoinSection:
        get = self._m.get
        pool = "wan" if suffix else "lan"
        cidrs = f"serf_{pool}_allowed_cidrs"
        return model.JoinSection(
            retry_join=addresses.expand_strings(f"retry_join{suffix}")
            + addresses.expand_strings(f"start_join{suffix}"),
            retry_interval_s=get(f"retry_interval{suffix}"),
            retry_max=max(get(f"retry_max{suffix}", 0), 0),
            reconnect_timeout_s=get(f"reconnect_timeout{suffix}", 0.0),
            allowed_cidrs=self._cidrs(cidrs),
        )

    def _cidrs(self, key: str) -> tuple[str, ...]:
        out: list[str] = []
        for text in self._m.get(key, ()):
            try:
                out.append(str(ipaddress.ip_network(text.strip(), strict=False)))
            except ValueError:
                name = key.rpartition(".")[2]
                raise self._m.error(
                    key, f"{name}: invalid cidr: {text}", 'Write it as "192.168.1.0/24"'
                ) from None
        return tuple(out)

    def _raft(self) -> model.RaftSection:
        get = self._m.get
        multiplier = get("performance.raft_multiplier")
        if not 1 <= multiplier <= MAX_RAFT_MULTIPLIER:
            raise self._m.error(
                "performance.raft_multiplier",
                f"performance.raft_multiplier cannot be {multiplier}. Must be between 1 and"
                f" {MAX_RAFT_MULTIPLIER}",
                "Use 1 for fast machines, 5 (the default) for small ones",
            )
        base = DEV_RAFT_TIMEOUTS_S if self._dev else RAFT_TIMEOUTS_S
        return model.RaftSection(
            election_timeout_s=base["election"] * multiplier,
            heartbeat_timeout_s=base["heartbeat"] * multiplier,
            leader_lease_timeout_s=base["leader_lease"] * multiplier,
            protocol=self._raft_protocol(),
            snapshot_threshold=self._log_entries("raft_snapshot_threshold"),
            snapshot_interval_s=self._positive("raft_snapshot_interval"),
            trailing_logs=self._log_entries("raft_trailing_logs"),
            pre_vote=not get("raft_prevote_disabled"),
        )

    def _raft_protocol(self) -> int:
        """Returns the version. Version 2 was the default before Consul 1.0.

        Its servers also understand version 3.
        """
        default: int = self._defaults.get("raft_protocol")
        protocol: int = self._m.get("raft_protocol") or default
        if protocol != default - 1:
            return protocol
        self._warnings.append(f"raft_protocol = {protocol} is out of date: {default} is used")
        return default

    def _log_entries(self, key: str) -> int:
        count: int = self._m.get(key) or self._defaults.get(key)
        return count if count > 0 else _UNLIMITED

    def _encryption(self) -> model.Encryption:
        get = self._m.get
        key = None
        # A key that was read from a file often ends with a line break, which Go's decoder ignores
        if text := get("encrypt", "").replace("\r", "").replace("\n", ""):
            remedy = "Create a key with: proconsul keygen"
            try:
                key = base64.b64decode(text, validate=True)
            except ValueError:
                raise self._m.error(
                    "encrypt", "encrypt has invalid key: illegal base64 data", remedy
                ) from None
            if len(key) not in (16, 24, 32):
                raise self._m.error(
                    "encrypt",
                    f"encrypt has invalid key: key size must be 16, 24 or 32 bytes, got {len(key)}",
                    remedy,
                )
        return model.Encryption(
            key=key,
            verify_incoming=get("encrypt_verify_incoming"),
            verify_outgoing=get("encrypt_verify_outgoing"),
            keyring_file=not get("disable_keyring_file", False),
        )

    def _connect(self) -> model.Connect:
        tree: Tree = self._m.get("connect", {})
        allow_tls = self._m.get("auto_encrypt", {}).get("allow_tls", False)
        return section(
            model.Connect,
            tree.get,
            enabled=allow_tls or tree["enabled"],
            ca_config={
                k if k[:1].isupper() else _CA_KEYS.get(k) or go_name(k): v
                for k, v in tree.get("ca_config", {}).items()
            },
        )

    def _limits(self) -> model.Limits:
        tree = self._m.get("limits")
        requests = tree["request_limits"]
        return section(
            model.Limits,
            tree.get,
            https_handshake_timeout_s=self._positive("limits.https_handshake_timeout"),
            rpc_handshake_timeout_s=self._positive("limits.rpc_handshake_timeout"),
            rpc_rate=float(self._positive("limits.rpc_rate")),
            rpc_max_burst=self._positive("limits.rpc_max_burst"),
            request_limits=model.RequestLimitsSection(
                mode=requests["mode"] or "disabled",
                read_rate=float(requests["read_rate"]),
                write_rate=float(requests["write_rate"]),
            ),
        )

    def _acl(self) -> model.Acl:
        get, either = self._m.get, self._either
        return model.Acl(
            enabled=get("acl.enabled", get("acl_datacenter") is not None),
            default_policy=either("acl.default_policy", "acl_default_policy"),
            default_intention_policy=get("default_intention_policy", ""),
            down_policy=either("acl.down_policy", "acl_down_policy"),
            token_ttl_s=either("acl.token_ttl", "acl_ttl") or self._defaults.get("acl.token_ttl"),
            policy_ttl_s=self._positive("acl.policy_ttl"),
            role_ttl_s=self._positive("acl.role_ttl"),
            disabled_ttl_s=get("acl.disabled_ttl"),
            enable_key_list_policy=either(
                "acl.enable_key_list_policy", "acl_enable_key_list_policy", default=False
            ),
            enable_token_replication=either(
                "acl.enable_token_replication",
                "enable_acl_replication",
                default=get("acl_replication_token") is not None,
            ),
            enable_token_persistence=get("acl.enable_token_persistence", False),
            initial_tokens=dict(get("acl.initial_tokens", {})),
            tokens=model.AclTokens(
                default=either("acl.tokens.default", "acl_token"),
                agent=either("acl.tokens.agent", "acl_agent_token"),
                agent_master=either(
                    "acl.tokens.agent_recovery", "acl.tokens.agent_master", "acl_agent_master_token"
                ),
                master=either(
                    "acl.tokens.initial_management", "acl.tokens.master", "acl_master_token"
                ),
                replication=either("acl.tokens.replication", "acl_replication_token"),
                dns=get("acl.tokens.dns", ""),
                registration=get("acl.tokens.config_file_service_registration", ""),
            ),
        )

    def _telemetry(self) -> model.Telemetry:
        tree = self._m.get("telemetry")
        allowed: list[str] = []
        blocked: list[str] = []
        for rule in tree.get("prefix_filter", ()):
            if not rule:
                self._warnings.append("Cannot have empty filter rule in prefix_filter")
            elif rule[0] not in "+-":
                self._warnings.append(f"Filter rule must begin with either '+' or '-': \"{rule}\"")
            else:
                (allowed if rule[0] == "+" else blocked).append(rule[1:])
        return section(
            model.Telemetry,
            tree.get,
            allowed_prefixes=tuple(allowed),
            blocked_prefixes=tuple(blocked),
        )

    def _http(self) -> model.Http:
        get = self._m.get
        tree: Tree = get("http_config", {})
        sockets: Tree = get("unix_sockets", {})
        return section(
            model.Http,
            tree.get,
            allow_write_http_from=self._cidrs("http_config.allow_write_http_from"),
            use_cache=tree.get("use_cache", True),
            default_query_time_s=get("default_query_time"),
            max_query_time_s=get("max_query_time"),
            filter_unprintable=not get("disable_http_unprintable_char_filter", False),
            disable_kv_key_validation=get("disable_kv_key_validation", False),
            unix_socket_user=sockets.get("user", ""),
            unix_socket_group=sockets.get("group", ""),
            unix_socket_mode=sockets.get("mode", ""),
        )

    def _dns(self, addresses: AddressBuilder) -> model.Dns:
        get = self._m.get
        tree = get("dns_config")
        return section(
            model.Dns,
            tree.get,
            domain=get("domain"),
            alt_domain=get("alt_domain", ""),
            recursors=tuple(dict.fromkeys(addresses.expand_strings("recursors"))),
            enable_additional_node_meta_txt=tree.get("enable_additional_node_meta_txt", True),
            soa=section(model.Soa, tree.get("soa", {}).get),
        )

    def _logging(self) -> model.Logging:
        get = self._m.get
        return model.Logging(
            level=get("log_level").upper(),
            json=get("log_json", False),
            file=get("log_file", ""),
            rotate_bytes=get("log_rotate_bytes", 0),
            rotate_duration_s=get("log_rotate_duration", 0.0),
            rotate_max_files=get("log_rotate_max_files", 0),
            syslog_facility=get("syslog_facility") if get("enable_syslog", False) else "",
        )

    def _checks(self) -> model.Checks:
        get = self._m.get
        remote = get("enable_script_checks", False)
        return model.Checks(
            output_max_size=get("check_output_max_size"),
            update_interval_s=get("check_update_interval"),
            discard_output=get("discard_check_output", False),
            enable_script_checks=remote,
            enable_local_script_checks=get("enable_local_script_checks", remote),
            use_agent_tls=get("enable_agent_tls_for_checks", False),
        )


_CA_KEYS = {
    "root_pki_path": "RootPKIPath",
    "intermediate_pki_path": "IntermediatePKIPath",
    "existing_arn": "ExistingARN",
    "csr_max_per_second": "CSRMaxPerSecond",
    "csr_max_concurrent": "CSRMaxConcurrent",
}
"""Go's names for keys of `connect.ca_config` that do not follow the general rule."""
