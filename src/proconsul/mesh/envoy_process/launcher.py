"""Finds or registers a proxy, writes its bootstrap, and runs Envoy, like Consul's command/connect/envoy."""

import hashlib
import json
import os
import re
import secrets
from collections.abc import Callable, Mapping, Sequence
from copy import replace
from dataclasses import dataclass
from typing import Any, NoReturn

from proconsul.client import AgentAbsentError, ApiError, Client
from proconsul.client.models import AccessLogs, AgentService
from proconsul.client.startup_retry import StartupRetry
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy_process.agent_address import (
    GrpcOptions,
    find_grpc_address,
    read_agent_authorities,
)
from proconsul.mesh.envoy_process.bootstrap import (
    DRAIN_S,
    ENVOY_VERSION_ADVISED,
    INGRESS_DRAIN_S,
    Bootstrap,
    exec_envoy,
    find_envoy,
    hide_token,
    is_older,
    reported_version,
    resolved,
    with_quick_drain,
)
from proconsul.mesh.envoy_process.gateway_registration import GatewayOptions
from proconsul.mesh.envoy_process.overload import heap_limit_bytes
from proconsul.mesh.envoy_process.prometheus import PrometheusListener
from proconsul.mesh.envoy_process.settings import configured
from proconsul.mesh.envoy_process.template import TEMPLATE_SETTING, from_template
from proconsul.mesh.proxy_lookup import (
    SIDECAR_KIND,
    catalog_registration,
    only_gateway,
    registration,
    sidecar_id,
)
from proconsul.mesh.splicer.launch import start_splicer
from proconsul.net import trust
from proconsul.runtime import portable
from proconsul.util import closed_upstreams
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError, error_prefix
lazy from proconsul.mesh.envoy.access_logs import access_log_json

_API = "api-gateway"
_INGRESS = "ingress-gateway"
_MESH = "mesh-gateway"
_TUNNELS_SINCE = (1, 40)
"""The first release of Envoy with all settings that tunnels use."""
_WORKER_OPTIONS = ("--concurrency", "--cpuset-threads")
WORKERS_VARIABLE = "PROCONSUL_ENVOY_WORKERS"
_BRANCHES_TIMEOUT_S = 1.0
"""An agent without servers holds the request, and Envoy must not wait for that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EnvoyOptions:
    """Which proxy Envoy is, and how it runs. The first of the first three fields that is set selects it."""

    proxy_id: str
    sidecar_for: str
    gateway: GatewayOptions | None
    service: str
    """The name of a gateway's service. The default is its kind."""
    node_name: str
    """The proxy's node in the catalog, if it has no agent."""
    reads_registration: bool
    grpc: GrpcOptions
    admin_bind: str
    """HOST:PORT or unix://PATH."""
    admin_access_log: str
    ready_bind: Address | None
    prometheus: PrometheusListener
    has_deprecated_tags: bool
    envoy_version: str
    """The version to assume if no binary reports one."""
    warns_about_version: bool
    reports_steps: bool


class EnvoyLauncher:
    """Prepares one Envoy, and passes notes to `report`. Methods raise `CommandError` and `ProconsulError`."""

    def __init__(
        self,
        options: EnvoyOptions,
        client: Client,
        retry: StartupRetry,
        report: Callable[[str], None],
    ) -> None:
        self._options = options
        self._client = client
        self._retry = retry
        self._report = report
        self._kind = options.gateway.kind if options.gateway else ""
        self._service = options.service or self._kind
        self._proxy_id = options.proxy_id

    def bootstrap_json(self) -> str:
        """Returns the bootstrap, with the token, for an Envoy that another program starts."""
        service = self._find_or_register()
        bootstrap = self._bootstrap(service, self._options.envoy_version)
        # Configuration management would restart Envoy if each run printed another secret.
        seed = ascii((bootstrap.token, bootstrap.proxy_id, self._options.admin_bind))
        secret = hashlib.sha256(seed.encode()).hexdigest()
        return self._render(_with_statistics(bootstrap, service, secret), service)

    def exec(self, binary: str, arguments: Sequence[str]) -> NoReturn:
        """Replaces this process by Envoy, which gets `arguments`. An empty `binary` is searched for."""
        portable.require_linux("Running Envoy")  # its resources have Linux's socket options
        service = self._find_or_register()
        binary = find_envoy(binary)
        version = reported_version(binary) or self._options.envoy_version
        bootstrap = _with_short_paths(self._bootstrap(service, version))
        if not Settings(service.proxy.config).text(TEMPLATE_SETTING):
            bootstrap = hide_token(self._with_splicer(bootstrap))
        bootstrap = _with_statistics(bootstrap, service, secrets.token_hex())
        drain_s = INGRESS_DRAIN_S if service.kind in (_API, _INGRESS) else DRAIN_S
        document = self._render(bootstrap, service)
        has_workers = any(argument.startswith(_WORKER_OPTIONS) for argument in arguments)
        if not has_workers and (workers := _default_workers(self._client, service)):
            arguments = ["--concurrency", workers, *arguments]
        exec_envoy(binary, document.encode(), with_quick_drain(arguments, drain_s))

    def _with_splicer(self, bootstrap: Bootstrap) -> Bootstrap:
        """Every mesh gateway gets one, so that its first outbound-only site needs no restart."""
        if not bootstrap.is_recent_mesh_gateway or bootstrap.node_name:
            return bootstrap
        try:
            return replace(bootstrap, splicer_directory=start_splicer())
        except OSError as error:
            self._report(
                f"==> This gateway cannot serve outbound-only sites, since its splicer failed: {error}"
            )
            return bootstrap

    def _find_or_register(self) -> AgentService:
        options = self._options
        if options.sidecar_for == SHARED_ID:
            self._proxy_id = SHARED_ID
            return self._retry.call(self._shared_settings)
        self._proxy_id = self._proxy_id or self._find_proxy_id()
        if options.gateway and options.gateway.should_register:
            self._register(options.gateway)
        if not options.reads_registration:
            return AgentService(kind=self._kind or SIDECAR_KIND)
        self._report_step(f"Reading the registration of {self._proxy_id}")
        if node := options.node_name:
            service = self._retry.call(
                lambda: catalog_registration(self._client, node, self._proxy_id)
            )
        else:
            service = registration(self._client, self._retry, self._proxy_id)
        if not self._client.settings.token and _has_acls(self._client):
            self._report(
                "==> No ACL token was provided to Envoy, so it acts with the agent's default token:"
                " give the service's token by -token-file or CONSUL_HTTP_TOKEN"
            )
        return service

    def _shared_settings(self) -> AgentService:
        """The shared Envoy has no registration and no token. Anybody may read `proxy-defaults`."""
        reader = self._client.using(token="", stale=True)
        try:
            entry = reader.config.get("proxy-defaults", "global") or {}
        except AgentAbsentError:
            raise
        except ApiError as error:  # The agent may still have the services' last configuration.
            self._report(
                f"==> Envoy starts without the statistics and traces of proxy-defaults: {error}"
            )
            entry = {}
        proxy = {key: entry[key] for key in ("Config", "AccessLogs") if entry.get(key)}
        return AgentService.from_raw({"Kind": SIDECAR_KIND, "Proxy": proxy})

    def _find_proxy_id(self) -> str:
        options = self._options
        if options.sidecar_for:
            return sidecar_id(self._client, self._retry, options.sidecar_for)
        if options.gateway is None:
            raise CommandError(
                "No proxy ID specified. One of -proxy-id, -sidecar-for, or -gateway is required"
            )
        if options.gateway.should_register:
            return self._service
        gateway = only_gateway(self._client, self._retry, self._kind)
        self._service = gateway.service
        return gateway.id

    def _register(self, gateway: GatewayOptions) -> None:
        name = self._service

        def attempt() -> None:
            # The machine may get its address, or another one, while this waits for the agent.
            present = gateway.refreshed()
            self._options = replace(self._options, gateway=present)
            definition = present.definition(name, self._proxy_id, self._ready_address())
            self._client.agent.register_service(name, body=definition)

        with error_prefix(f'Error registering service "{name}"', ApiError):
            self._retry.call(attempt)
        self._report(f"==> Registered service: {name}")

    def _bootstrap(self, service: AgentService, version: str) -> Bootstrap:
        options = self._options
        if options.warns_about_version and is_older(version, ENVOY_VERSION_ADVISED):
            major, minor = ENVOY_VERSION_ADVISED
            self._report(
                f"==> Envoy {version} may ignore or reject some of its settings:"
                f" install {major}.{minor} or later"
            )
        destination = service.proxy.destination_service_name or options.sidecar_for
        access = self._client.settings
        agent = find_grpc_address(options.grpc, self._client, self._report)
        certificate = None
        if agent.tls and access.client_cert:
            files = access.client_cert, access.client_key or access.client_cert
            certificate = trust.read_pair(*files, ("-client-cert", "-client-key"))
        admin, _, admin_socket = options.admin_bind.partition("unix://")
        knows_tunnels = bool(version) and not is_older(version, _TUNNELS_SINCE)
        is_of_device = bool(Settings(service.proxy.config).text("external_host"))
        serves_devices = is_of_device or self._proxy_id == SHARED_ID
        return Bootstrap(
            proxy_id=self._proxy_id,
            node_name=options.node_name,
            cluster=destination or self._service or self._proxy_id,
            service=destination or service.service or self._service,
            datacenter=service.datacenter,
            has_deprecated_tags=options.has_deprecated_tags,
            agent=agent,
            admin=("127.0.0.1", 0) if admin_socket else resolved(admin, "-admin-bind"),
            admin_socket=admin_socket,
            admin_access_log=options.admin_access_log,
            admin_logger=_admin_logger(service.proxy.access_logs),
            token=access.token,
            ca_pem=self._read_authorities() if agent.tls else "",
            server_name=access.tls_server_name,
            client_certificate=certificate,
            envoy_version=version,
            is_recent_mesh_gateway=service.kind == _MESH and knows_tunnels,
            guarded_instance=os.environ.get(closed_upstreams.VARIABLE, ""),
            heap_bytes_max=heap_limit_bytes() if service.kind == _API or serves_devices else 0,
            serves_devices=serves_devices,
        )

    def _read_authorities(self) -> str:
        pem = read_agent_authorities(self._options.grpc, self._client)
        if not pem:
            self._report(
                "==> Envoy will send its token without verifying the agent's certificate: give the"
                " agent's CA by -ca-file or CONSUL_CACERT"
            )
        return pem

    def _render(self, bootstrap: Bootstrap, service: AgentService) -> str:
        self._report_step(f"Writing the bootstrap for {bootstrap.agent}")
        settings = Settings(service.proxy.config)
        document = configured(bootstrap, settings, self._ready_address(), self._options.prometheus)
        if template := settings.text(TEMPLATE_SETTING):
            document = from_template(template, bootstrap, document)
        return json.dumps(document, indent=2)

    def _ready_address(self) -> str:
        """An ingress gateway needs a listener at its registered address, because its check connects there."""
        if self._options.ready_bind:
            return host_port(self._options.ready_bind)
        gateway = self._options.gateway
        return gateway.checked_address if gateway and gateway.kind == _INGRESS else ""

    def _report_step(self, step: str) -> None:
        if self._options.reports_steps:
            self._report(f"[DEBUG] {step}")


def _with_statistics(bootstrap: Bootstrap, service: AgentService, secret: str) -> Bootstrap:
    """Offers the statistics to the agent, unless there is none, or a template decides on the listeners."""
    has_abstract_sockets = portable.IS_LINUX
    has_template = Settings(service.proxy.config).text(TEMPLATE_SETTING)
    has_known_admin = bootstrap.admin_socket or bootstrap.admin[1]
    is_read = not (bootstrap.node_name or bootstrap.proxy_id == SHARED_ID)
    if has_template or not (is_read and has_abstract_sockets and has_known_admin):
        return bootstrap
    return replace(bootstrap, statistics_secret=secret)


def _with_short_paths(bootstrap: Bootstrap) -> Bootstrap:
    """Shortens the paths of Unix sockets, which then work only in this process."""
    with error_prefix("Cannot open the directory of a socket", OSError):
        admin_socket = portable.shorten_socket_path(bootstrap.admin_socket)
        agent_socket = portable.shorten_socket_path(bootstrap.agent.socket_path)
    agent = replace(bootstrap.agent, socket_path=agent_socket)
    return replace(bootstrap, admin_socket=admin_socket, agent=agent)


def _default_workers(client: Client, service: AgentService) -> str:
    """Returns the number of workers, or "" for Envoy's default. Raises `CommandError`.

    The variable is for systemd's units, whose command lines belong to `setup`.
    """
    if workers := os.environ.get(WORKERS_VARIABLE, "").strip():
        if not re.fullmatch("[1-9][0-9]{0,2}", workers):
            raise CommandError(
                f"{WORKERS_VARIABLE} must be a number from 1 to 999, not {workers!r}"
            )
        return workers
    # Each idle worker costs a small machine CPU time, and one carries more than its link.
    return "1" if _is_in_branch(client, service) else ""


def _is_in_branch(client: Client, service: AgentService) -> bool:
    """Returns False if that is unknown, as for the shared Envoy, which has no registration."""
    if not service.datacenter:
        return False
    try:
        branches = client.using(timeout_s=_BRANCHES_TIMEOUT_S).federation.branches()
    except ApiError:  # Consul lacks the operation, and a narrow token may not use it.
        return False
    return service.datacenter in branches


def _has_acls(client: Client) -> bool:
    try:
        return bool(client.agent.info().debug_config.get("ACLsEnabled"))
    except ApiError as error:
        return error.status == 403


def _admin_logger(logs: AccessLogs | None) -> Mapping[str, Any] | None:
    """Returns the logger for a proxy's access logs. Only then are Envoy's messages loaded."""
    if logs is None or not logs.enabled:
        return None
    return access_log_json(logs.raw)
