"""Finds contradictions between settings. Each stops the agent from starting, with an error that says what to
do.

The rules and messages are those of `agent/config/builder.go` (Validate) and `tlsutil/config.go` (check).
Federation through mesh gateways has additional rules.
"""

import os
import re
import resource
from collections.abc import Iterable

from proconsul.config import agent_ca, auto_config, auto_encrypt, tls
from proconsul.config.merge import Merged
from proconsul.config.providers import check_providers
from proconsul.domain.catalog.validate import check_node_meta, is_uuid
from proconsul.runtime.open_files import AGENT_FILES, possible_open_files
from proconsul.settings.agent import AgentConfig
from proconsul.settings.http import UiMetrics
from proconsul.settings.network import ListenAddress
from proconsul.telemetry.log_outputs import FACILITIES
from proconsul.util.address import host_port

_DATACENTER = re.compile(r"[a-z0-9_-]+")
_BAD_NODE_NAME = re.compile(r"[^A-Za-z0-9-]")
_CONSOLE_PATH = re.compile(r"(/[A-Za-z0-9_-]+){1,6}/")
_API_PATH = re.compile(r"/v\d+/")
_FEDERATION = "connect.enable_mesh_gateway_wan_federation"


class _Rules:
    def __init__(
        self, config: AgentConfig, merged: Merged, warnings: list[str], to_run_here: bool
    ) -> None:
        self.c = config
        self._to_run_here = to_run_here
        self._m = merged
        self._warnings = warnings

    def refuse(self, when: bool, key: str, message: str, remedy: str) -> None:
        if when:
            raise self._m.error(key, message, remedy)

    def refuse_here(self, when: bool, key: str, message: str, remedy: str) -> None:
        """Refuses a problem of this machine.

        If the agent will run on another machine, it is only a warning.
        """
        if when and not self._to_run_here:
            self.warn(f"on this machine: {message}")
            return
        self.refuse(when, key, message, remedy)

    def warn(self, text: str) -> None:
        self._warnings.append(text)

    def console(self) -> None:
        path = self.c.ui.content_path
        key = "ui_content_path" if self._m.origin("ui_content_path") else "ui_config.content_path"
        self.refuse(
            not _CONSOLE_PATH.fullmatch(path), key,
            f"ui-content-path can only contain alphanumeric, -, _, or /. received: {path}",
            "Use a path of one to six parts, such as /console/",
        )  # fmt: skip
        self.refuse(
            bool(_API_PATH.match(path)), key,
            f"ui-content-path cannot have 'v[0-9]'. received: {path}",
            "Use a path outside the HTTP API, such as /console/",
        )  # fmt: skip
        metrics = self.c.ui_metrics
        is_complete = self.c.ui.enabled and (metrics.has_prometheus or self.c.ui.dir)
        if metrics != UiMetrics() and not is_complete:
            self.warn(
                "The console shows no traffic: that needs ui_config.enabled,"
                ' ui_config.metrics_provider = "prometheus" and ui_config.metrics_proxy.base_url'
            )

    def identity(self) -> None:
        c = self.c
        self.refuse(not c.datacenter, "datacenter", "datacenter cannot be empty", "Name it")
        for key, value in (
            ("datacenter", c.datacenter),
            ("primary_datacenter", c.primary_datacenter),
        ):
            self.refuse(
                not _DATACENTER.fullmatch(value), key,
                f'{key} cannot be "{value}". Please use only [a-z0-9-_]', "Rename it",
            )  # fmt: skip
        self.refuse(
            c.server and c.advertise_reconnect_timeout_s != 0, "advertise_reconnect_timeout",
            "advertise_reconnect_timeout can only be used on a client", "Remove it",
        )  # fmt: skip
        if not re.fullmatch(r"(?!-)[a-z0-9-]{1,63}(?<!-)", c.datacenter):
            self.warn(
                f'datacenter "{c.datacenter}" is not a DNS label, so an external CA may refuse the'
                " agents' certificates: use up to 63 letters, digits and inner hyphens"
            )
        self.refuse(
            not c.data_dir and not c.dev_mode, "data_dir", "data_dir cannot be empty",
            "Set data_dir (-data-dir), or start with -dev",
        )  # fmt: skip
        self.refuse_here(
            bool(c.data_dir) and os.path.exists(c.data_dir) and not os.path.isdir(c.data_dir),
            "data_dir", f'data_dir "{c.data_dir}" is not a directory', "Name a directory",
        )  # fmt: skip
        self.refuse(not c.node_name, "node_name", "node_name cannot be empty", "Name the node")
        if _BAD_NODE_NAME.search(c.node_name):
            self.warn(
                f'Node name "{c.node_name}" will not be discoverable via DNS due to invalid'
                " characters. Valid characters include all alpha-numerics and dashes."
            )
        elif len(c.node_name) > 63:
            self.warn(
                f'Node name "{c.node_name}" will not be discoverable via DNS due to it being too'
                " long. Valid lengths are between 1 and 63 bytes."
            )
        self.refuse(
            bool(c.node_id) and not is_uuid(c.node_id), "node_id",
            f'node_id "{c.node_id}" is not a UUID',
            "Remove it, and a random ID will be created and saved",
        )  # fmt: skip
        problem = check_node_meta(dict(c.node_meta))
        self.refuse(
            problem is not None, "node_meta", f"node_meta invalid: {problem}",
            "Correct or remove the pair",
        )  # fmt: skip

    def servers(self) -> None:
        c = self.c
        self.refuse(
            c.bootstrap and not c.server, "bootstrap",
            "'bootstrap = true' requires 'server = true'", "Set server = true, or remove it",
        )  # fmt: skip
        self.refuse(
            c.read_replica and not c.server, "read_replica",
            "'read_replica = true' requires 'server = true'", "Set server = true, or remove it",
        )  # fmt: skip
        self.refuse(
            c.read_replica and (c.bootstrap or c.dev_mode), "read_replica",
            "a read replica cannot begin a cluster",
            "Start it without bootstrap, bootstrap_expect = 1 and -dev",
        )  # fmt: skip
        expect = c.bootstrap_expect
        key = "bootstrap_expect"
        self.refuse(
            expect > 0 and not c.server, key, "'bootstrap_expect > 0' requires 'server = true'",
            "Set server = true, or remove it",
        )  # fmt: skip
        self.refuse(
            expect > 0 and c.dev_mode, key, "'bootstrap_expect > 0' not allowed in dev mode",
            "Remove it, or start without -dev",
        )  # fmt: skip
        self.refuse(
            expect > 0 and c.bootstrap, key,
            "'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive",
            "Keep bootstrap_expect",
        )  # fmt: skip
        if not c.server or c.dev_mode:
            return
        remedy = "Use 3 or 5 servers"
        if expect == 2:
            self.warn(
                "bootstrap_expect = 2: A cluster with 2 servers will provide no failure tolerance."
                f" {remedy}"
            )
        elif expect > 2 and expect % 2 == 0:
            self.warn(
                "bootstrap_expect is even number: A cluster with an even number of servers does"
                f" not achieve optimum fault tolerance. {remedy}"
            )
        if c.bootstrap:
            self.warn("bootstrap = true: do not enable unless necessary")
        elif expect > 1:
            self.warn(f"bootstrap_expect > 0: expecting {expect} servers")

    def tls(self) -> None:
        auto_config.check(self.c, self.refuse)
        agent_ca.check(self.c, self._m, self.refuse)
        auto_encrypt.check(self.c, self.refuse)
        self._warnings.extend(auto_encrypt.warnings(self.c))
        tls.check(self.c, self._m, self.refuse, self.refuse_here, self._warnings)
        if tls.has_open_server_port(self.c):
            self.warn(f"{tls.OPEN_SERVER_PORT}. {tls.CLOSE_SERVER_PORT}")
        tls.check_grpc(self.c, self._m, self.refuse, self._warnings)

    def federation(self) -> None:
        c = self.c
        on = c.federates_through_gateways
        for when, key, message, remedy in (
            (not c.connect.enabled, _FEDERATION,
             f"'{_FEDERATION}=true' requires 'connect.enabled=true'", "Set connect.enabled = true"),
            (not c.server, _FEDERATION,
             f"'{_FEDERATION} = true' requires 'server = true'", "Remove it on clients"),
            ("/" in c.node_name, "node_name",
             f"'{_FEDERATION} = true' requires that 'node_name' not contain '/' characters",
             "Rename the node"),
            (bool(self._m.get("start_join_wan")), "start_join_wan",
             f"'start_join_wan' is incompatible with '{_FEDERATION} = true'",
             "Remove it; in a secondary datacenter set primary_gateways"),
            (bool(c.join_wan.retry_join), "retry_join_wan",
             f"'retry_join_wan' is incompatible with '{_FEDERATION} = true'",
             "Remove it; in a secondary datacenter set primary_gateways"),
            (c.ports.serf_wan < 0, "ports.serf_wan",
             f"'{_FEDERATION} = true' requires the WAN gossip port", "Set ports.serf_wan = 8302"),
            (not c.tls.has_ca, "ca_file",
             f"'{_FEDERATION} = true' requires 'ca_file' or 'ca_path': gateways are reached only over"
                    " TLS", "Create one with: proconsul tls ca create"),
            (not c.tls.has_certificate, "cert_file",
             f"'{_FEDERATION} = true' requires 'cert_file' and 'key_file': gateways are reached only"
                    f" over TLS", f"Create them with: proconsul tls cert create -server -dc {c.datacenter}"
                    f" -node {c.node_name}"),
        ):  # fmt: skip
            self.refuse(on and when, key, message, remedy)
        key = "primary_gateways"
        if c.primary_gateways:
            self.refuse(
                not c.server, key, "'primary_gateways' requires 'server = true'",
                "Remove it; clients reach other datacenters through their servers",
            )  # fmt: skip
            self.refuse(
                c.is_primary, key,
                "'primary_gateways' should only be configured in a secondary datacenter",
                "Remove it, or set primary_datacenter",
            )  # fmt: skip
            self.refuse(
                not on, key, f"'primary_gateways' requires '{_FEDERATION} = true'",
                f"Set {_FEDERATION} = true",
            )  # fmt: skip
            self.refuse(
                c.primary_gateways_interval_s <= 0, "primary_gateways_interval",
                "primary_gateways_interval must be positive", "Remove it: 30s is the default",
            )  # fmt: skip
        if on and not c.is_primary and not c.primary_gateways:
            self.warn(
                "primary_gateways is not set: this datacenter finds the primary only through gateways"
                " that it already knows"
            )
        if on and "." in c.node_name:
            self.warn(
                f'Node name "{c.node_name}" contains a dot: servers of Consul 1.8 reject such names'
                " in a federation through mesh gateways"
            )

    def access(self) -> None:
        c = self.c
        policies = {"acl.default_policy": ("allow", "deny"),
                    "acl.down_policy": ("allow", "deny", "extend-cache", "async-cache"),
        }  # fmt: skip
        for key, known in policies.items():
            name = key.rpartition(".")[2]
            value = getattr(c.acl, name)
            self.refuse(
                c.acl.enabled and value not in known, key,
                f"Unsupported {name.replace('_policy', '')} ACL policy: {value}",
                f"Use one of {', '.join(known)}",
            )  # fmt: skip
        secrets = list(c.acl.initial_tokens.values())
        self.refuse(
            len(set(filter(is_uuid, secrets))) != len(secrets), "acl.initial_tokens",
            "acl.initial_tokens must be different UUIDs", "Create each with uuidgen",
        )  # fmt: skip
        self.refuse(
            bool(secrets) and not (c.server and c.acl.enabled), "acl.initial_tokens",
            "acl.initial_tokens needs a server with acl.enabled", "Remove it",
        )  # fmt: skip
        if c.checks.enable_script_checks and not c.acl.enabled and not c.http.allow_write_http_from:
            self.warn(
                "using enable-script-checks without ACLs and without allow_write_http_from is"
                " DANGEROUS, use enable-local-script-checks instead"
            )
        elif c.checks.enable_local_script_checks and not c.acl.enabled:
            self.warn(
                "script checks are enabled without ACLs, so every client can read their output:"
                " set acl.enabled"
            )

    def limits(self) -> None:
        c = self.c
        facility = c.log.syslog_facility
        self.refuse(
            facility.upper() not in FACILITIES, "syslog_facility",
            f"invalid syslog facility: {facility}", f"Use one of {', '.join(FACILITIES)}",
        )  # fmt: skip
        conns = c.limits.http_max_conns_per_client
        soft = possible_open_files(AGENT_FILES)
        self.refuse_here(
            conns > 0 and soft != resource.RLIM_INFINITY and soft < conns + 20,
            "limits.http_max_conns_per_client",
            f"system allows a max of {soft} file descriptors, but"
            f" limits.http_max_conns_per_client: {conns} needs at least {conns + 20}",
            "Raise the limit of open files (ulimit -n)",
        )  # fmt: skip

    def dns(self) -> None:
        c = self.c
        words = f"service|connect|node|query|addr|{re.escape(c.datacenter)}"
        self.refuse(
            bool(re.match(rf"({words})\.", c.dns.alt_domain)), "alt_domain",
            f"alt_domain cannot start with {{service,connect,node,query,addr,{c.datacenter}}}",
            "Choose another domain",
        )  # fmt: skip
        for recursor in c.dns.recursors:
            self.refuse(
                recursor.startswith("unix://"), "recursors",
                f"DNS Recursors cannot be unix sockets: {recursor}", "Give an IP address",
            )  # fmt: skip
            self.refuse(
                recursor in ("0.0.0.0", "::", "[::]"), "recursors",
                "DNS recursor address cannot be 0.0.0.0, :: or [::]", "Give an IP address",
            )  # fmt: skip

    def unique_addresses(self) -> None:
        a = self.c.addresses
        in_use: dict[ListenAddress, str] = {}
        groups: tuple[tuple[str, str, Iterable[ListenAddress]], ...] = (
            ("DNS", "ports.dns", a.dns),
            ("HTTP", "ports.http", a.http),
            ("HTTPS", "ports.https", a.https),
            ("gRPC", "ports.grpc", a.grpc),
            ("gRPC TLS", "ports.grpc_tls", a.grpc_tls),
            ("RPC Advertise", "ports.server", (a.rpc_advertise,)),
            ("Serf Advertise LAN", "ports.serf_lan", (a.serf_lan_advertise,)),
            (
                "Serf Advertise WAN",
                "ports.serf_wan",
                (a.serf_wan_advertise,) if a.serf_wan_advertise else (),
            ),
        )
        for name, key, addresses in groups:
            for address in addresses:
                other = in_use.setdefault(address, name)
                shown = address if isinstance(address, str) else host_port(address)
                self.refuse(
                    other is not name, key,
                    f"{name} address {shown} already configured for {other}",
                    "Give each its own port",
                )  # fmt: skip


def validate(
    config: AgentConfig, merged: Merged, warnings: list[str], *, to_run_here: bool = True
) -> None:
    """Raises SettingError for the first contradiction, and appends warnings about unwise settings."""
    rules = _Rules(config, merged, warnings, to_run_here)
    rules.identity()
    rules.console()
    rules.dns()
    rules.servers()
    rules.access()
    rules.limits()
    rules.federation()
    rules.tls()
    rules.unique_addresses()
    ports = (config.tls, config.tls_https, config.tls_grpc)
    if all(port.min_version == "tls13" for port in ports) and any(
        port.cipher_suites for port in ports
    ):
        rules.warn("tls_cipher_suites has no effect: TLS 1.3 cipher suites are not configurable")
    if not config.addresses.client:
        rules.warn(
            "client_addr is empty, client services (DNS, HTTP, HTTPS, GRPC) will not be listening for"
            " connections"
        )
    check_providers(config, merged)
