"""Collects the rows of `status` from this machine's files, from systemd, and from its agent."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.agent.tokens import AgentTokenKind
from proconsul.cli.reports import decode_report
from proconsul.client import ApiError
from proconsul.client.sync import Query
from proconsul.cluster.copies import files as copies
from proconsul.config.tls import tls_config
from proconsul.diagnostics.overview.server_rows import Overview
from proconsul.domain.catalog.types import (
    NODE_MAINTENANCE,
    PASSING,
    SERVICE_MAINTENANCE_PREFIX,
    SIDECAR_SUFFIX,
    STOPPING_PREFIX,
)
from proconsul.domain.enrolment import namesakes
from proconsul.domain.enrolment.machines import CLIENT, GATEWAY, GATEWAY_SERVICE, SERVER
from proconsul.domain.federation.remedies import remedy_text
from proconsul.domain.operator import incidents
from proconsul.domain.operator.scheduled_snapshots import parse_name
from proconsul.federation.status.reports import HEALTH
from proconsul.federation.status.status_report import FederationStatus
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.services import definition, service_options, service_tokens, sidecar
from proconsul.host.services.definition import LOOPBACK, Definition, Upstream
from proconsul.mesh.envoy_process.gateway_addresses import can_bind
from proconsul.peering.status.report import DEGRADED, PeerRow
from proconsul.pki.certificates import facts_of
from proconsul.runtime import regular_file
from proconsul.runtime.listeners import users_at
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import format_duration

QUICK_S = 3.0
REPORT_S = 20.0
OUTPUT_CHARS_MAX = 80
RUNBOOKS = "docs/how-to/runbooks"
ASK_A_SERVER = "run `proconsul status` on a server"


@dataclass(frozen=True, slots=True)
class Finding:
    subject: str
    state: str
    remedy: str = ""
    """Empty if nothing is wrong."""


class Inspection:
    """Checks one machine and reports findings."""

    def __init__(self, machine: Installed) -> None:
        self._machine = machine
        self._config = machine.config
        self._roles = (
            machine.stamp.roles if machine.stamp else (SERVER if machine.config.server else CLIENT,)
        )
        self._services = definition.read_all(machine.folder)
        self._blocker = ""
        """The remedy for a missing agent or leader. Requests are pointless until it is carried out."""

    def findings(self) -> Iterator[Finding]:
        """Yields the rows, causes before their consequences."""
        parts: list[tuple[str, Callable[[], Iterator[Finding]]]] = [
            ("Machine", self._identity),
            ("Ports", self._ports),
            ("Data", self._incidents),
            ("Agent", self._agent),
            ("Leader", self._leader),
            ("Certificate", self._certificate),
            ("Units", self._units),
            *((f"Service {row.id}", partial(self._service, row)) for row in self._services),
            ("Other services", self._other_services),
            ("Links", self._links if self._config.server else self._links_of_client),
            ("Snapshot", self._snapshot),
        ]
        for subject, inspect in parts:
            try:
                yield from inspect()
            except ApiError as error:
                yield Finding(
                    subject,
                    "not checked",
                    self._blocker or f"{error}. {self._read_log(texts.AGENT_UNIT)}",
                )

    def _get(
        self,
        path: str,
        query: Query | None = None,
        kind: AgentTokenKind = AgentTokenKind.DNS,
        timeout_s: float = QUICK_S,
    ) -> Any:
        if self._blocker:
            raise ApiError(self._blocker)
        return self._machine.agent(kind, timeout_s).get(path, query)

    def _read_log(self, unit: str) -> str:
        return f"See `journalctl -u {unit}`" if self._machine.has_units else "See its log"

    def _restart(self, unit: str) -> str:
        action = f"run `systemctl restart {unit}`" if self._machine.has_units else "start it"
        return f"{action}. {self._read_log(unit)} if that does not help"

    def _identity(self) -> Iterator[Finding]:
        config = self._config
        address = self._config.addresses.bind
        state = (
            f"{config.node_name} in {config.datacenter} at {config.addresses.advertise},"
            f" {' and '.join(self._roles)}"
        )
        remedy = f"it no longer has the address {address}: run {self._machine.command('setup')}"
        yield Finding("Machine", state, "" if can_bind(address) else remedy)

    def _ports(self) -> Iterator[Finding]:
        machine = self._machine
        addresses = self._config.addresses
        if machine.lacks_sockets() and (self._services or GATEWAY in self._roles):
            remedy = f"run {machine.command('setup')}"
            yield Finding("Envoys", "use TCP ports, where local users can take them over", remedy)
        trusted = {0, os.geteuid() if machine.directory else host.agent_user().pw_uid}
        for address in (*addresses.http, *addresses.grpc, *addresses.dns):
            if not isinstance(address, str) and (others := users_at(address) - trusted):
                yield Finding(
                    f"Port {address[1]}",
                    f"is held by the user {min(others)}, and not by the agent",
                    "stop that program, which `ss -ltnp` shows, and replace tokens that were sent there",
                )

    def _incidents(self) -> Iterator[Finding]:
        """Reads the reports from disk, because the agent may have stopped on their account."""
        for incident in incidents.Incident:
            path = Path(self._config.data_dir, incidents.DIRECTORY, incident)
            try:
                with host.as_owner(self._machine.directory):
                    report = regular_file.read_text(path).strip()
            except FileNotFoundError:
                continue
            except (OSError, ValueError, ProconsulError):
                report = f"{path} cannot be read"
            yield Finding("Data", report, f"follow {incidents.RUNBOOK}, and then delete {path}")

    def _fence(self) -> str | None:
        with suppress(OSError), host.as_owner(self._machine.directory):
            return copies.read_fence(Path(self._config.data_dir))
        return None

    def _agent(self) -> Iterator[Finding]:
        if (reason := self._fence()) is not None:
            self._blocker = copies.remedy(self._config.data_path)
            yield Finding("Agent", f"is fenced: {reason!r}", self._blocker)
            return
        try:
            member = self._get("/v1/agent/self", kind=AgentTokenKind.AGENT_MASTER)["Member"]
        except ApiError as error:
            if error.status:  # it has no recovery token
                yield Finding("Agent", "running")
                return
            self._blocker = self._restart(texts.AGENT_UNIT)
            state = units.state(texts.AGENT_UNIT) if self._machine.has_units else ""
            yield Finding(
                "Agent",
                "does not respond" + (state and f", and its unit is {state}"),
                self._blocker,
            )
            return
        if member["Addr"] == self._config.addresses.advertise:
            yield Finding("Agent", f"running, version {member['Tags'].get('proconsul')}")
        else:
            yield Finding(
                "Agent",
                f"running at the old address {member['Addr']}",
                f"run {self._machine.command('setup')}",
            )

    def _leader(self) -> Iterator[Finding]:
        try:
            if leader := self._get("/v1/status/leader"):
                yield Finding("Leader", leader)
                return
            state, remedy = self._without_leader()
        except ApiError as error:
            if self._blocker:
                raise
            state = "no server responds"
            remedy = (
                f"{error.body or error}. Check that the servers run, and that `proconsul"
                " machines list` there shows this"
                " machine as active. If all have new addresses, run"
                f" {self._machine.command('setup -via ADDRESS')}"
            )
        self._blocker = remedy
        yield Finding("Leader", state, remedy)

    def _without_leader(self) -> tuple[str, str]:
        """Returns the state and the remedy."""
        runbook = f"{RUNBOOKS}/lost-quorum.md"
        with suppress(ApiError):
            for row in self._federation_status().datacenters if self._config.server else ():
                if row.local and row.awaited:
                    return f"none: {row.awaited.reason}", f"{row.awaited.remedy}. See {runbook}"
        return "none", f"start the other servers, or follow {runbook}"

    def _certificate(self) -> Iterator[Finding]:
        remedy = f"follow {RUNBOOKS}/expired-certificates.md"
        path = tls_config(self._config).cert_file
        try:
            with host.as_owner(self._machine.directory):
                validity = facts_of(regular_file.read_text(Path(path))).validity
        except (OSError, ValueError, ProconsulError):
            yield Finding("Certificate", f"{path} cannot be read", remedy)
            return
        fault = validity.fault(time.time())
        until = time.strftime("%F %R UTC", time.gmtime(validity.ends_s))
        yield Finding(
            "Certificate",
            fault.reason if fault else f"valid until {until}",
            f"check the clock, and {remedy}" if fault else "",
        )

    def _units(self) -> Iterator[Finding]:
        if not self._machine.has_units:
            return
        wanted = {"Host DNS": texts.DNS_UNIT} if units.drop_in(texts.DNS_UNIT).exists() else {}
        wanted |= {"Gateway": texts.GATEWAY_UNIT} if GATEWAY in self._roles else {}
        wanted |= {f"Sidecar {row.id}": sidecar.unit_of(row.id) for row in self._services}
        for subject, unit in wanted.items():
            yield self._unit(subject, unit)

    def _unit(self, subject: str, unit: str) -> Finding:
        if (state := units.state(unit)) != "active":
            return Finding(subject, f"{unit} is {state}", self._restart(unit))
        try:
            if unit == texts.DNS_UNIT or sockets.is_protected(unit):
                return Finding(subject, f"{unit} is active")
            problem = "does not use its Unix sockets yet"
        except ApiError:
            problem = "its admin interface does not respond"
        remedy = self._blocker or self._restart(unit)
        return Finding(subject, f"{unit} is active, but {problem}", remedy)

    def _failure(self, service_id: str) -> str:
        """Returns the output of a local check of the service that does not pass, or ""."""
        for row in self._get("/v1/agent/checks").values():
            if (
                row["ServiceID"] == service_id
                and row["Status"] != PASSING
                and row["Type"] != "alias"
            ):
                return f"{row['Status']}: {row['Output'][:OUTPUT_CHARS_MAX] or 'no result yet'}"
        return ""

    def _drained(self, service_id: str) -> Finding | None:
        """Returns the row of an instance that was taken out of use on purpose."""
        checks = self._get("/v1/agent/checks")
        subject = f"Service {service_id}"
        ids = (service_id, service_id + SIDECAR_SUFFIX)
        if any(SERVICE_MAINTENANCE_PREFIX + each in checks for each in ids):
            undo = self._machine.command(f"services undrain {shlex.quote(service_id)}")
            return Finding(subject, "drained", f"when it should take calls again, run {undo}")
        if NODE_MAINTENANCE in checks:
            return Finding(subject, "its node is in maintenance", "run `proconsul maint -disable`")
        if any(STOPPING_PREFIX + each in checks for each in ids):
            return Finding(subject, "drained for a stop", "start its proxy, or wait a minute")
        return None

    def _service(self, service: Definition) -> Iterator[Finding]:
        name = service.id
        address = f"{LOOPBACK}:{service.port}"
        subject = f"Service {name}"
        repair = f"run {self._machine.command(f'services add {service.arguments}')}"
        if name not in self._get("/v1/agent/services"):
            yield Finding(subject, "not registered", repair)
        elif not service_tokens.works(self._machine, service.token):
            yield Finding(
                subject,
                "its token is not valid, so its sidecar gets no updates",
                f"{repair}, or remove the service",
            )
        elif drained := self._drained(name):
            yield drained
        elif failure := self._failure(name + SIDECAR_SUFFIX):
            yield Finding(
                subject, f"its sidecar is {failure}", self._restart(sidecar.unit_of(name))
            )
        elif failure := self._failure(name):
            yield Finding(
                subject, failure, f"start or repair the application at {address}, or correct -check"
            )
        else:
            yield Finding(subject, f"healthy at {address}", definition.exposure(service))
        if warning := service_options.missing_choice(self._machine, service.name):
            shared = self._machine.command(f"services add {service.arguments} -shared")
            separate = self._machine.command(f"services add {service.arguments} -separate")
            yield Finding(f"Name {service.name}", warning, namesakes.remedy(shared, separate))
        for upstream in service.upstreams:
            yield self._upstream(service, upstream)

    def _upstream(self, caller: Definition, upstream: Upstream) -> Finding:
        source = caller.name
        name = upstream.name
        subject = f"{caller.id} -> {upstream.label}"
        address = f"{LOOPBACK}:{upstream.port}"
        chain: Any = {"Targets": {name: {"Service": name, "Peer": upstream.peer}}}
        if not upstream.peer:  # no config entry of ours applies otherwise
            query = {"compile-dc": upstream.datacenter}
            chain = self._get(f"/v1/discovery-chain/{name}", query)["Chain"]
        healthy = filter(self._has_instances, chain["Targets"].values())
        peers = {target.get("Peer") or "" for target in healthy}
        if peers and "" not in peers:  # our own intentions do not apply
            deciding = " and ".join(sorted(peers))
            return Finding(subject, f"{address}, if the intentions of {deciding} allow it")
        if upstream.peer:
            remedy = f"run `proconsul mesh why -peer {upstream.peer} {source} {name}`"
            return Finding(subject, f"{address}, but no healthy instance is imported", remedy)
        if not peers:
            return Finding(
                subject,
                f"{address}, but no healthy instance is known",
                f"add or repair {name}, or correct -upstream",
            )
        if self._get("/v1/connect/intentions/check", {"source": source, "destination": name})[
            "Allowed"
        ]:
            return Finding(subject, address)
        if chain["Protocol"] != "tcp":
            return Finding(subject, f"{address}, but intentions deny some or all requests")
        remedy = (
            f"run `proconsul intention create -replace {source} {name}` with a management"
            " token, or drop the upstream"
        )
        return Finding(subject, f"{address}, but its calls are denied", remedy)

    def _has_instances(self, target: Any) -> bool:
        """The mesh endpoints of a peer's service are its gateways, so its instances have to pass too."""
        name = target["Service"]
        peer = target.get("Peer")
        place = {"peer": peer} if peer else {"dc": target["Datacenter"]}
        passing = {**place, "passing": ""}
        instances = f"/v1/health/service/{name}"
        with suppress(ApiError):
            if peer and self._get(instances, place) and not self._get(instances, passing):
                return False
            return bool(self._get(f"/v1/health/connect/{name}", passing))
        return False

    def _other_services(self) -> Iterator[Finding]:
        if self._blocker:
            return
        added = {row.id + suffix for row in self._services for suffix in ("", SIDECAR_SUFFIX)}
        services = self._get("/v1/agent/services")
        others = sorted(services.keys() - added)
        if GATEWAY in self._roles and GATEWAY_SERVICE not in others:
            yield Finding("Gateway", "not registered", self._restart(texts.GATEWAY_UNIT))
        for name in others:
            failure = self._failure(name)
            remedy = (
                self._restart(texts.GATEWAY_UNIT)
                if name == GATEWAY_SERVICE
                else "repair or deregister it"
            )
            finding = Finding(f"Service {name}", failure or "healthy", failure and remedy)
            has_proxy = services[name].get("Kind") or name + SIDECAR_SUFFIX in services
            yield (self._drained(name) if has_proxy else None) or finding

    def _federation_status(self) -> FederationStatus:
        document = self._get(
            "/v1/internal/federation-status", None, AgentTokenKind.AGENT_MASTER, REPORT_S
        )
        return decode_report(document, FederationStatus)

    def _links(self) -> Iterator[Finding]:
        report = self._federation_status()
        for row in (row for row in report.datacenters if row.local):
            if row.lineage:
                yield Finding("Raft", row.lineage.describe())
            yield from (
                Finding("Warning", each.reason) for each in row.warnings if each.part == HEALTH
            )
        remedy = ". ".join(
            [
                *map(remedy_text, report.remedies[:1]),
                "For details, run `proconsul federation status -token-file"
                f" {self._machine.folder}/tokens/recovery`",
            ]
        )
        causes = []
        for row in report.datacenters:
            reason = next(
                (part.reason for part in (row, *row.problems, *row.findings) if part.cause), ""
            )
            causes.append(reason)
            if reason or not row.local:
                subject = (
                    f"Datacenter {row.datacenter}"
                    if row.local or (row.findings and row.reachable)
                    else f"Link to {row.datacenter}"
                )
                yield Finding(
                    subject, reason or f"works, {row.round_trip_ms or 0:.0f} ms", reason and remedy
                )
        if report.replication and report.replication.problems and not any(causes):
            yield Finding("Replication", "not in sync with the primary", remedy)
        yield from map(peer_finding, report.peering.peers if report.peering else ())

    def _links_of_client(self) -> Iterator[Finding]:
        for name in sorted(set(self._get("/v1/catalog/datacenters")) - {self._config.datacenter}):
            try:
                has_leader = bool(self._get("/v1/status/leader", {"dc": name}))
            except ApiError:
                has_leader = False
            state = "works" if has_leader else "its leader does not respond"
            yield Finding(f"Link to {name}", state, "" if has_leader else ASK_A_SERVER)

    def _snapshot(self) -> Iterator[Finding]:
        schedule = self._config.snapshot_agent
        if not schedule.enabled:
            yield Finding(
                "Snapshot", "none is scheduled" if self._config.server else "see a server"
            )
        elif self._blocker and schedule.path:
            names = filter(None, (parse_name(path.name) for path in Path(schedule.path).glob("*")))
            last = max(names, default=None)
            yield Finding(
                "Snapshot", f"{schedule.path}/{last.file}" if last else "none on this machine"
            )
        else:
            document = self._get(
                "/v1/internal/federation/servers", None, AgentTokenKind.REPLICATION, REPORT_S
            )
            yield _last_snapshot(decode_report(document, Overview))


def peer_finding(peer: PeerRow) -> Finding:
    """Returns the row of a peering with its first fault. A warning is shown, but needs no remedy."""
    subject = peer.title
    if fault := next((row for row in peer.problems if row.health != DEGRADED), None):
        return Finding(subject, fault.reason, fault.remedy)
    states = ["works"] if peer.connected else []
    return Finding(subject, ", but ".join([*states, *(row.reason for row in peer.problems[:1])]))


def _last_snapshot(overview: Overview) -> Finding:
    advice = " ".join(
        f"{row.reason} {row.remedy}"
        for row in overview.advice
        if row.cause.startswith("snapshots-")
    )
    if not ((report := overview.snapshots) and report.last):
        return Finding("Snapshot", "none yet", advice or "see `proconsul snapshot status`")
    age = format_duration(report.age_seconds or 0)
    return Finding("Snapshot", f"{age} ago, in {report.location} on {report.last.node}", advice)
