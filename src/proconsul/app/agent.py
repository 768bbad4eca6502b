"""The composition root: turns a configuration into a running agent.

Builds the core, the agent around it, and its interfaces; then runs until a signal or a leave.
SIGHUP reloads. `app.shutdown` handles the other signals.
"""

import asyncio
import errno
import faulthandler
import gc
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import uvloop

from proconsul.agent.agent import Agent
from proconsul.agent.call_limit import CallLimit
from proconsul.agent.copy_guard import CopyGuard, FencedError
from proconsul.agent.core import AgentCore
from proconsul.agent.tokens import AgentTokens
from proconsul.app import build
from proconsul.app.address_change import move_gateway
from proconsul.app.auto_reload import reload_when_changed
from proconsul.app.config_in_force import ConfigInForce, log_warnings
from proconsul.app.fallback import ConfigFallback
from proconsul.app.fence import exit_when_fenced, wait_behind_fence
from proconsul.app.gossip import lan_settings
from proconsul.app.grpc import GrpcInterface
from proconsul.app.http import HttpInterface, watch_plans
from proconsul.app.joining import Joining
from proconsul.app.local_faults import LocalFaults, is_system_agent
from proconsul.app.readiness import wait_alone, wait_for_cluster
from proconsul.app.restart_needs import RestartNeeds
from proconsul.app.secure_ports import SecurePorts
from proconsul.app.shutdown import Shutdown
from proconsul.app.telemetry import declare_key_metrics, metric_names, pushes
from proconsul.config.definitions import malformed_addresses
from proconsul.config.reload import reloadable
from proconsul.config.runtime import RuntimeConfig
from proconsul.config.tls import tls_config
from proconsul.runtime import memory, systemd
from proconsul.runtime.open_files import AGENT_FILES, allow_open_files
from proconsul.runtime.scope import TaskScope
from proconsul.settings.agent import AgentConfig
from proconsul.telemetry import logs
from proconsul.telemetry.host_metrics import HostMetrics
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.runtime_metrics import RuntimeMetrics
from proconsul.util.errors import ConfigError, ProconsulError
lazy from proconsul.agent.client import ClientCore
lazy from proconsul.agent.devices.keeper import DeviceKeeper
lazy from proconsul.app import auto_encrypt, last_seen
lazy from proconsul.app.agent_ca import (
    create_rejoiner,
    create_renewer,
    create_reporter,
    create_token_keeper,
    enable_readmission,
    is_confirmed_server,
    watch_promotions,
    watch_replacement,
)
lazy from proconsul.app.audit import attach_audit
lazy from proconsul.app.auto_config import configured
lazy from proconsul.app.dns import DnsInterface, start_dns
lazy from proconsul.app.invitation import enrol_once
lazy from proconsul.app.server_core import ServerCore
lazy from proconsul.audit.calls import RpcAudit
lazy from proconsul.cluster.unfinished_migration import check_directory
lazy from proconsul.enrolment.agent_ca.client import CertificateRenewer
lazy from proconsul.enrolment.auto_encrypt import AutoEncrypt
lazy from proconsul.enrolment.declarations.reporter import DeclarationReporter
lazy from proconsul.enrolment.token_recovery.keeper import TokenKeeper

log = logging.getLogger("proconsul.agent")


def run(
    config: AgentConfig, warnings: Sequence[str] = (), fallback: ConfigFallback | None = None
) -> int:
    """Run an agent until it ends, and return its exit status.

    `warnings` are logged only to files and syslog, because the terminal has shown them already.
    """
    faulthandler.enable(file=2)  # otherwise a crash in a library leaves no trace
    if (heap := memory.system_heap()) is not None:
        heap.share()
    try:
        logs.setup(config.log)
        if config.log.file or config.log.enable_syslog:
            log_warnings(warnings)
        allow_open_files(AGENT_FILES)
        if config.auto_config.enabled:
            gc.enable()  # the wait for a server has no limit
            config = uvloop.run(configured(config))
        if config.agent_ca.invitation:
            gc.enable()
            enrol_once(config)
        return uvloop.run(_Process(config, fallback).run())
    except (ProconsulError, OSError) as error:
        log.error("Error starting agent: %s", error)
        if fallback is not None:
            fallback.note_failed(error)
        return 1


class _Process:
    """One agent process."""

    def __init__(self, config: AgentConfig, fallback: ConfigFallback | None) -> None:
        self._in_force = ConfigInForce(config, fallback)
        self._metrics = Metrics(
            time.time, threading.RLock(), config.telemetry.prometheus_retention_time_s
        )
        self._metrics.names = metric_names(config.telemetry)
        declare_key_metrics(self._metrics, is_server=config.server)
        self._tokens = AgentTokens(build.tokens_directory(config))
        self._scope = TaskScope("process")
        self._shutdown = Shutdown(lambda: self._config, self._scope)
        self._joining = Joining(config, self._scope, self._shutdown.fail)
        self._http: HttpInterface | None = None
        self._automatic: AutoEncrypt | None = None
        self._secure: SecurePorts | None = None
        self._dns: DnsInterface | None = None
        self._audit: RpcAudit | None = None
        self._keeper: TokenKeeper | None = None
        self._reporter: DeclarationReporter | None = None
        self._devices: DeviceKeeper | None = None
        self._config_dir = fallback.config_dir if fallback else None
        self._copies: CopyGuard | None = None
        self._generation: Callable[[], int] = lambda: 0

    @property
    def _config(self) -> AgentConfig:
        return self._in_force.current

    async def run(self) -> int:
        config = self._config
        if config.agent_ca.enabled:
            check_directory(Path(config.data_dir), config.datacenter)
        self._tokens.load(build.agent_tokens(config), self._tokens.read())
        settings = build.runtime_config(config, self._tokens)
        core = self._core(settings)
        agent = Agent(
            settings=settings,
            metrics=self._metrics,
            core=core,
            tokens=self._tokens,
            reload=self._reload,
        )
        self._agent = agent
        self._shutdown.handle_signals(agent)
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._hangup)
        try:
            copies = self._copies = CopyGuard(config, core, self._scope)
            self._shutdown.on_signal = copies.note_stopping
            if not await copies.check_fence():
                return await wait_behind_fence(agent, copies, self._shutdown, self._scope)
            services, checks = build.definitions(config)
            await self._start_audit(agent)
            if config.auto_encrypt.tls and not await self._get_certificate(agent):
                return self._shutdown.exit_status
            renewer = self._renewer(agent)
            await copies.check()
            if renewer is not None:
                await move_gateway(
                    Path(config.data_dir), copies.former_hosts, config.addresses.advertise
                )
                _ = self._scope.supervise("own-address", self._restart_at_new_address)
            devices = self._devices = self._device_keeper(agent)
            await agent.start(services, checks, devices.restore if devices else None)
            self._shutdown.has_started = True
            watch = partial(exit_when_fenced, agent, copies, self._shutdown, self._generation)
            _ = self._scope.supervise("copies", watch)
            if renewer is not None:
                self._keep_credentials(agent, renewer)
            await self._serve_dns(agent)
            if not await self._serve_http(agent):
                return self._shutdown.exit_status
            self._start_loops(agent)
            self._write_pid()
            await self._in_force.note_started(agent)
            systemd.notify(
                systemd.READY
            )  # even alone, since the boot must not wait for other machines
            log.info("agent: Consul agent running! node=%s", config.node_name)
            memory.freeze_after_start()
            await self._shutdown.wait(agent)
        except FencedError as error:
            self._shutdown.fail(str(error), error.exit_status)
        finally:
            await self._aclose(agent)
        log.info("Exit code: code=%d", self._shutdown.exit_status)
        return self._shutdown.exit_status

    async def _aclose(self, agent: Agent) -> None:
        if self._http is not None:
            await self._http.aclose()
        if self._dns is not None:
            await self._dns.aclose()
        await self._scope.aclose()
        await agent.aclose()
        if self._copies is not None:
            await self._copies.announce_fence()
        if self._audit is not None:
            await self._audit.log.aclose()
        self._remove_pid()

    # -- composition -----------------------------------------------------------------------

    def _core(self, config: RuntimeConfig) -> AgentCore:
        metrics = self._metrics
        limit = CallLimit(metrics, config.limits.rpc_rate, config.limits.rpc_max_burst)
        if not config.server:
            return ClientCore(
                config=config,
                lan=lan_settings(config),
                tls=tls_config(config),
                metrics=metrics,
                limit=limit,
            )
        settings = build.server_config(config)
        if (data_dir := settings.state_dir) is not None:
            if config.limits_rejoin_age:
                age_s_max = config.server_rejoin_age_max_s
                last_seen.refuse_stale_data(data_dir, age_s_max, config.datacenter)
            _ = self._scope.supervise("last-seen", partial(last_seen.record_forever, data_dir))
        core = ServerCore(settings, metrics, limit, self._core_failed)
        self._generation = lambda: core.server.raft.lineage.generation
        return core

    def _core_failed(self, error: Exception) -> None:
        """The disk or the state machine failed. A server that went on would diverge from the others."""
        self._shutdown.fail(f"shutting down: {error}")

    async def _start_audit(self, agent: Agent) -> None:
        if self._config.audit.sinks:
            self._audit = attach_audit(agent, self._config)
            await self._audit.log.start()

    async def _get_certificate(self, agent: Agent) -> bool:
        """False if the process was asked to stop before there was one."""
        self._automatic = auto_encrypt.create(self._config, agent, self._joining.resolver)
        getting = self._scope.spawn("auto-encrypt", self._automatic.obtain())
        await self._shutdown.wait(agent, getting)
        if self._shutdown.is_due:
            return False
        getting.result()
        return True

    def _renewer(self, agent: Agent) -> CertificateRenewer | None:
        config = self._config
        if not config.agent_ca.enabled:
            return None

        def reload() -> None:
            assert agent.core.tls is not None
            agent.core.tls.reload(agent.core.tls.config)
            if self._secure is not None:
                self._secure.renewed()

        return create_renewer(config, agent, reload)

    def _device_keeper(self, agent: Agent) -> DeviceKeeper | None:
        """Returns None unless this machine is from `setup`, and can be named to serve devices."""
        config = self._config
        if not (self._config_dir and config.agent_ca.enabled and config.acl.enabled):
            return None
        keeper = DeviceKeeper(agent, self._config_dir, Path(config.data_dir), self._report_services)
        if not config.server:  # A server decides by its own copy of the entry.
            agent.core.acl.serves_device = keeper.serves
        return keeper

    def _report_services(self) -> None:
        if self._reporter is not None:
            self._reporter.trigger()

    def _keep_credentials(self, agent: Agent, renewer: CertificateRenewer) -> None:
        rejoiner = create_rejoiner(self._config, agent, renewer)
        _ = self._scope.supervise("certificate-renewal", partial(renewer.run, self._replaced))
        if self._config.server:
            enable_readmission(agent, renewer)
            _ = self._scope.supervise("rejoin", rejoiner.rejoin_servers)
            is_confirmed = partial(is_confirmed_server, agent)
            _ = self._scope.supervise(
                "unconfirmed", partial(rejoiner.meet_unconfirmed, is_confirmed)
            )
            _ = self._scope.spawn(
                "replacement", watch_replacement(self._config, agent, self._replaced)
            )

    async def _restart_at_new_address(self) -> None:
        address = await self._in_force.next_address()
        self._shutdown.fail(
            f"shutting down: this machine has moved to {address}. Start the agent again"
        )

    def _replaced(self) -> None:
        """The agent would otherwise compete with its successor for the name in gossip."""
        self._shutdown.fail(
            f"shutting down: another machine was enrolled as {self._config.node_name}. Erase this one, or"
            " enrol the machine again with `proconsul setup -join`",
            os.EX_CONFIG,
        )

    async def _serve_dns(self, agent: Agent) -> None:
        addresses = self._config.addresses
        if addresses.dns or (self._config.server and (addresses.grpc or addresses.grpc_tls)):
            self._dns = await start_dns(agent, self._config, lambda: self._tokens.dns)

    async def _serve_http(self, agent: Agent) -> bool:
        """Joins, and opens the ports when the agent is ready. False if it has to stop first."""
        config = self._config
        plans = watch_plans(config)
        if config.addresses.https or config.addresses.grpc_tls:
            https = config.tls_https if config.addresses.https else None
            grpc = config.tls_grpc if config.addresses.grpc_tls else None
            self._secure = SecurePorts(https, self._automatic, grpc)
            agent.certificates.uses.extend(self._secure.uses())
            _ = self._scope.spawn("certificates", agent.certificates.look())
        self._http = HttpInterface(
            agent=agent,
            config=agent.settings,
            secure=self._secure,
            scope=self._scope,
            audit=self._audit,
        )
        ready = self._scope.spawn("readiness", self._join_until_ready(agent))
        await self._shutdown.wait(agent, ready)
        if self._shutdown.is_due:
            return False
        has_ports = config.addresses.grpc or config.addresses.grpc_tls or config.peering_port
        if has_ports or config.unix_sockets.directory:
            await GrpcInterface(
                agent=agent,
                config=config,
                secure=self._secure,
                dns=self._dns,
                audit=self._audit,
                scope=self._scope,
            ).start()
        await self._http.start()
        self._http.watch(plans)
        return True

    async def _join_until_ready(self, agent: Agent) -> None:
        core = agent.core
        joining = self._joining
        if core.is_alone():
            await wait_alone(agent)
            joining.start(core)
        else:
            joining.start(core)
            await wait_for_cluster(agent, lambda: not joining.has_tried or core.lan.is_rejoining())

    def _start_loops(self, agent: Agent) -> None:
        config = self._config
        scope = self._scope
        _ = scope.supervise("runtime-metrics", RuntimeMetrics(self._metrics).run)
        if config.telemetry.enable_host_metrics:
            _ = scope.supervise("host-metrics", HostMetrics(self._metrics, config.data_dir).run)
        if config.auto_reload_config:
            watch = partial(reload_when_changed, lambda: self._config, self._reload_logged)
            _ = scope.supervise("auto-reload", watch)
        if config.agent_ca.enabled:
            restarts = RestartNeeds(config, lambda: agent.envoy_versions())  # noqa: PLW0108 - xDS replaces it
            _ = scope.supervise("restart-needs", partial(restarts.publish, agent.core.lan))
        if is_system_agent():
            faults = LocalFaults(Path(config.data_dir))
            _ = scope.supervise("local-faults", partial(faults.publish, agent.core.lan))
        for setting, push in pushes(config.telemetry, self._metrics).items():
            _ = scope.supervise(f"metrics/{setting}", push.run)
        if self._automatic is not None:
            self._automatic.start(agent.connect.leaves, agent.cache, scope)
        if self._devices is not None:
            _ = scope.supervise("devices", self._devices.run)
        if config.agent_ca.enabled and config.acl.enabled:
            self._reporter = create_reporter(config, agent)
            _ = scope.supervise("declarations", self._reporter.run)
            self._keeper = create_token_keeper(config, agent, self._reporter.trigger)
            _ = scope.supervise("token-keeper", self._keeper.run)
            if config.server:
                follow = partial(watch_promotions, agent, self._keeper.restart_watch)
                _ = scope.supervise("token-primary", follow)

    def _write_pid(self) -> None:
        path = self._config.pid_file
        if path:
            try:
                Path(path).write_text(str(os.getpid()), encoding="ascii")
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise ConfigError(f"pid_file: cannot write {path}: {error}") from error
                log.error("pid_file: starting without %s, because its disk is full", path)

    def _remove_pid(self) -> None:
        if self._config.pid_file:
            Path(self._config.pid_file).unlink(missing_ok=True)

    # -- reload ----------------------------------------------------------------------------

    def _hangup(self) -> None:
        log.info("Caught: signal=hangup")
        _ = self._scope.spawn("reload", self._reload_logged())

    async def _reload_logged(self) -> None:
        try:
            await self._reload()
        except ProconsulError as error:
            log.error("Failed to reload configs: %s", error)

    async def _reload(self) -> None:
        """Read the configuration again and take over what may change. Raises `ProconsulError`."""
        log.info("Reloading configuration...")
        async with self._in_force.reloading() as new:
            await self._take_over(new)

    async def _take_over(self, new: AgentConfig) -> None:
        # These may be wrong, so they are decoded before anything is taken over.
        (services, checks) = build.definitions(new)
        loaded = malformed_addresses(self._agent.settings.service_definitions)
        for problem in malformed_addresses(new.service_definitions):
            if problem not in loaded:
                raise ConfigError(problem)
        plans = watch_plans(new)
        for path in reloadable(self._config, new).needs_restart:
            log.warning("changed setting needs a restart of the agent to take effect: %s", path)
        self._tokens.load(build.agent_tokens(new), await asyncio.to_thread(self._tokens.read))
        self._reload_core(new)
        if self._dns is not None:
            await self._dns.reload(new)
        agent = self._agent
        agent.reconfigure(new)
        await agent.redefine(services, checks)
        if self._keeper is not None:
            self._keeper.restart_watch()
        if self._devices is not None:
            self._devices.trigger()
        self._report_services()
        if self._http is not None:
            self._http.watch(plans)
        agent.anti_entropy.trigger_full()
        await agent.certificates.look()

    def _reload_core(self, new: AgentConfig) -> None:
        """Certificates, log level, limits and gateways."""
        core = self._agent.core
        if core.tls is not None:
            core.tls.reload(tls_config(new))
        if self._secure is not None:
            self._secure.reload(new.tls_https, new.tls_grpc)
        logs.set_level(new.log.level)
        if self._http is not None:
            self._http.reload(new)
        core.limit.change(new.limits.rpc_rate, new.limits.rpc_max_burst)
        core.reconfigure(new)
        if core.federation is not None and core.federation.refresher:
            core.federation.refresher.reload(new.primary_gateways)
