"""Config entries of API gateways in their JSON form, and a state machine that takes them unchecked."""

from itertools import count
from pathlib import Path
from typing import Any

from proconsul.domain.consul_gateways import has_ignored_restriction
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.edge.status_planner import DerivedWrite, StatusPlanner
from proconsul.state.fsm import Fsm
from proconsul.util.steps import run_to_completion
from tests.support.certs import CertificateFiles

type Json = dict[str, Any]

NEEDS_JWT = {"JWT": {"Providers": [{"Name": "login"}]}}


def listener(name: str, port: int, *certificates: str, **fields: Any) -> Json:
    references = [{"Kind": "inline-certificate", "Name": each} for each in certificates]
    tls = {"Certificates": references}
    return {"Name": name, "Port": port, "Protocol": "http", "TLS": tls, **fields}


def gateway(*listeners: Json, name: str = "edge") -> Json:
    return {"Kind": "api-gateway", "Name": name, "Listeners": [*listeners] or [listener("a", 80)]}


def rule(*backends: str, prefix: str = "/", **fields: Any) -> Json:
    matches = [{"Path": {"Match": "prefix", "Value": prefix}}]
    return {"Matches": matches, "Services": [{"Name": name} for name in backends], **fields}


def http_route(name: str, *rules: Json, **fields: Any) -> Json:
    head = {"Kind": "http-route", "Name": name, "Parents": [{"Name": "edge"}]}
    return {**head, "Rules": [*rules] or [rule("web")], **fields}


def tcp_route(name: str, backend: str, **fields: Any) -> Json:
    head = {"Kind": "tcp-route", "Name": name, "Parents": [{"Name": "edge"}]}
    return {**head, "Services": [{"Name": backend}], **fields}


def inline_certificate(name: str, files: CertificateFiles) -> Json:
    return {
        "Kind": "inline-certificate",
        "Name": name,
        "Certificate": Path(files.certificate).read_text(),
        "PrivateKey": Path(files.key).read_text(),
    }


def protocol(service: str, value: str = "http") -> Json:
    return {"Kind": "service-defaults", "Name": service, "Protocol": value}


def reasons(entry: Any) -> list[str]:
    """Returns the reasons in the status of a stored entry, which may be None."""
    return [condition.reason for condition in entry.status.conditions or ()] if entry else []


class EdgeState:
    """The entries of a datacenter, whose leader plans only when a test says so."""

    def __init__(self, *entries: Json) -> None:
        self.fsm = Fsm()
        self.planner = StatusPlanner(self.find, "dc1", has_ignored_restriction)
        self._indexes = count(1)
        self._changed: set[str] = set()
        for entry in entries:
            self.write(entry)

    def find(self, kind: str, name: str) -> Any:
        return self.fsm.store.config_entries.find(kind, name)

    def write(self, entry: Json, op: str = c.UPSERT) -> None:
        self.commit(op, from_map(entry).normalize())

    def commit(self, op: str, entry: c.ConfigEntry) -> None:
        command = encode_command(MessageType.CONFIG_ENTRY, ConfigEntryRequest(op, "dc1", entry))
        if self.fsm.apply(next(self._indexes), command) is not False:
            self._changed.add(entry.name.lower())

    def take_changed(self) -> set[str]:
        changed, self._changed = self._changed, set()
        return changed

    def plan(self) -> list[DerivedWrite]:
        now_ns = next(self._indexes) * 10**9
        return run_to_completion(self.planner.plan(self.take_changed(), now_ns))

    def settle(self) -> list[str]:
        """Commits one round, checks that no second one is needed, and returns each `kind/name`."""
        writes = self.plan()
        for write in writes:
            self.commit(*write)
        assert self.plan() == []
        return [f"{entry.kind}/{entry.name}" for _, entry in writes]
