"""The names of upstreams keep their addresses, ports and identities, in a hosts file that others share."""

import errno
import os
import subprocess
from ipaddress import ip_address
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.host.services import definition, edits, hosts_file, lifecycle, names, ports
from proconsul.host.services.definition import DeclaredUpstream
from proconsul.host.services.planning import InstanceRequest
from proconsul.runtime.listeners import Listener
from proconsul.util.command_errors import CommandError

POSTRM = Path(__file__).parents[4] / "packaging/debian/proconsul/postrm"
FOREIGN = b"127.0.0.1 localhost\r\n# caf\xe9\n10.0.0.1 s1 # proconsul\n127.0.1.1 m1 # proconsul\n\n"


class Site:
    """A machine with real files, whose agent and sockets are stand-ins."""

    def __init__(self, directory: Path) -> None:
        self.hosts = directory / "hosts"
        self.db_ports = [5432]
        self.sockets: set[tuple[str, int]] = set()
        self.messages: list[str] = []
        self._clock = count(1)
        self.machine = Mock(folder=directory / "config", directory=directory, lacks_sockets=bool)
        self.machine.name = "dc1/m1"
        self.machine.config.data_dir = directory
        self.machine.config.domain = "consul."
        self.machine.config.ports.sidecar_range = (21000, 21255)
        self.machine.config.ports.http = 8500
        client = self.machine.agent()
        self.machine.config.datacenter = "dc1"
        client.using = lambda **_: client
        client.config.get = lambda *_: None
        client.agent.services = dict
        client.catalog.datacenters = list
        client.mesh.discovery_chain().chain = None
        client.health.service = lambda name, **_: [
            SimpleNamespace(service=SimpleNamespace(port=port, meta={}))
            for port in self.db_ports
            if name in ("db", "api")
        ]

    def listeners(self, port: int, *, is_udp: bool = False) -> list[Listener]:
        sockets = () if is_udp else self.sockets
        return [Listener(ip_address(host), 0) for host, own in sockets if own == port]

    def add(self, name: str, upstream: str = "db", **flags: Any) -> DeclaredUpstream:
        parsed = DeclaredUpstream.parse(upstream, caller_id=flags.get("id", name))
        request = InstanceRequest(name=name, upstreams=(parsed,), **flags)
        service = lifecycle.add(self.machine, request, self.messages.append)
        os.utime(edits.base_path(self.machine.folder, service.id), (0, next(self._clock)))
        return service.upstreams[0]

    def start(self, upstream: DeclaredUpstream) -> None:
        self.sockets |= {("127.0.0.1", upstream.port), *upstream.aliases}
        hosts_file.publish(self.machine.directory)

    def resolve(self, name: str = "db.mesh.consul") -> str:
        lines = self.hosts.read_text("latin-1").splitlines()
        return " ".join(line.split()[0] for line in lines if name in line.split())


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    site = Site(tmp_path)
    site.hosts.write_bytes(FOREIGN)
    monkeypatch.setattr("proconsul.host.services.name_ports.APPEAR_S", 0)
    monkeypatch.setattr(ports, "listeners", site.listeners)
    monkeypatch.setattr(lifecycle, "_install", lambda *given, **_: lifecycle._register(*given[:2]))
    monkeypatch.setattr(lifecycle, "drain_for_removal", site.machine.drain)
    monkeypatch.setattr(lifecycle, "service_tokens", Mock())
    return site


def test_a_name_passes_to_another_identity_only_by_that_services_own_command(site: Site) -> None:
    web = names.address_of(site.add("web"))
    shop = names.address_of(site.add("shop", "db:5000"))
    assert "identity of web. shop must call db.from.shop.mesh.consul" in site.messages[-1]
    site.add("shop", is_repair=True)
    assert site.resolve() == web != shop == site.resolve("db.from.shop.mesh.consul")
    lifecycle.remove(site.machine, "web", print)
    assert not site.resolve()
    site.add("shop", is_repair=True)
    assert site.resolve() == shop
    assert names.address_of(site.add("web", "db.from.web")) == web


@pytest.mark.parametrize("upstream", ["db", "DB", "db.mesh.consul", "db.mesh.consul:80"])
def test_a_second_service_is_refused_the_name_that_calls_as_the_first(
    site: Site, upstream: str
) -> None:
    site.add("web")
    before = site.hosts.read_bytes()
    with pytest.raises(
        CommandError, match=r"identity of web\. Let shop call db\.from\.shop"
    ) as refusal:
        site.add("shop", upstream)
    assert site.hosts.read_bytes() == before
    assert not definition.path_of(site.machine.folder, "shop").exists()

    own = site.add("shop", str(refusal.value).rpartition("-upstream ")[2])
    port = 80 if upstream.endswith(":80") else 5432
    assert names.endpoint_of(own) == f"db.from.shop.mesh.consul:{port}"
    assert site.resolve("db.from.shop.mesh.consul") == names.address_of(own) != site.resolve()


def test_a_service_that_has_its_own_name_can_repeat_its_command(site: Site) -> None:
    site.add("web")
    own = site.add("shop", "db.from.shop")
    assert site.add("shop", "db") == own


def test_a_service_cannot_choose_the_name_of_another_caller(site: Site) -> None:
    with pytest.raises(CommandError, match=r"api\.from\.shop"):
        site.add("shop", "db.from.web")


@pytest.mark.parametrize(("removed", "kept"), [("v1", "v2"), ("v2", "v1")])
def test_a_deployment_moves_the_name_between_running_sidecars(
    site: Site, removed: str, kept: str
) -> None:
    site.start(site.add("web", id="v1"))
    new = site.add("web", id="v2")
    assert site.resolve() == site.resolve("db.from.v1.mesh.consul")
    site.start(new)
    assert site.resolve() == names.address_of(new)
    while_draining = []
    site.machine.drain.side_effect = lambda *_: while_draining.append(site.resolve())
    lifecycle.remove(site.machine, removed, print)
    assert while_draining == [site.resolve()] == [site.resolve(f"db.from.{kept}.mesh.consul")]


def test_the_port_is_learnt_once_and_changes_only_on_request(site: Site) -> None:
    site.db_ports = [80, 0, 80]
    learnt = site.add("web")
    assert names.endpoint_of(learnt) == "db.mesh.consul:80"
    site.db_ports = [81]
    site.start(learnt)
    assert site.add("web") == learnt
    assert names.endpoint_of(site.add("web", id="v2")) == "db.mesh.consul:80"
    assert names.endpoint_of(site.add("web", "db.mesh.consul:443")) == "db.mesh.consul:443"


@pytest.mark.parametrize("registered", [[], [0], [80, 80, 81]])
def test_an_unknown_port_is_required(site: Site, registered: list[int]) -> None:
    site.db_ports = registered
    with pytest.raises(CommandError, match=r"Give it with -upstream db\.mesh\.consul:PORT"):
        site.add("web")
    assert not definition.read_all(site.machine.folder)
    assert site.add("web", "db:5000") == site.add("web", is_repair=True)
    assert site.hosts.read_bytes() == FOREIGN
    site.db_ports = [80]
    assert names.endpoint_of(site.add("web", is_repair=True)) == "db.mesh.consul:80"


def test_a_name_that_has_only_the_local_port_keeps_it(site: Site) -> None:
    site.start(site.add("web", "db.mesh.consul:20000"))
    assert names.endpoint_of(site.add("web", is_repair=True)) == "db.mesh.consul:20000"
    assert names.endpoint_of(site.add("web", "db:7000")) == "db.mesh.consul:20000"


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
def test_no_name_is_written_while_a_local_program_would_get_its_calls(
    site: Site, host: str
) -> None:
    site.sockets = {(host, 5432)}
    with pytest.raises(CommandError, match="at all addresses"):
        site.add("web", "db.mesh.consul:5432")
    assert not site.add("web").aliases
    assert "db.mesh.consul is not written" in site.messages[-1]
    assert site.hosts.read_bytes() == FOREIGN
    site.sockets = {("127.0.0.1", 5432)}
    named = site.add("web", is_repair=True)
    assert site.resolve()
    site.sockets = {(host, 5432)}  # After a reboot, it has started before the sidecar.
    assert site.add("web", is_repair=True) == named
    assert site.hosts.read_bytes() == FOREIGN


def test_two_callers_never_share_a_port_of_a_bridge(site: Site) -> None:
    bridge = "172.18.0.1"
    site.start(web := site.add("web", upstream_bind=bridge))
    with pytest.raises(CommandError, match="the calls of web to db"):
        site.add("shop", "db.mesh.consul:5432", upstream_bind=bridge)
    shop = site.add("shop", upstream_bind=bridge)
    assert (web.port_at(bridge), shop.port_at(bridge)) == (5432, 20001)
    assert site.add("web", is_repair=True) == web
    assert not names.bind_of([site.add("web")])


def test_a_forgotten_or_overridden_flag_is_refused(site: Site) -> None:
    site.add("web", port=8001)
    with pytest.raises(CommandError, match="including -port 8001"):
        site.add("web")
    path = definition.path_of(site.machine.folder, "web")
    path.write_text(path.read_text().replace("8001", "8002"))
    site.add("web", is_repair=True)
    with pytest.raises(CommandError, match="overrides -port 8001"):
        site.add("web", port=8001)
    site.add("web", port=8002)
    site.add("web", port=0)


def test_a_broken_name_is_noticed(site: Site) -> None:
    site.start(upstream := site.add("web"))

    def problem() -> str:
        return str(hosts_file.name_problem(site.machine.directory, upstream) or "")

    assert not problem()
    site.sockets.remove((site.resolve(), 5432))
    assert "does not listen" in problem()
    site.sockets.add(("0.0.0.0", 5432))
    assert "another program" in problem()
    site.sockets.remove(("0.0.0.0", 5432))
    site.hosts.write_text("10.0.0.1 db.mesh.consul")
    assert "another address" in problem()
    site.hosts.write_text("10.0.0.1 rewritten")
    assert "lacks" in problem()
    site.start(upstream)
    assert not problem()
    assert site.resolve("rewritten") == "10.0.0.1"


@pytest.mark.parametrize("by_package", [False, True])
def test_a_removal_deletes_only_our_lines_and_keeps_the_inode(site: Site, by_package: bool) -> None:
    os.link(site.hosts, mounted := site.hosts.with_name("mounted"))
    site.add("web")
    mounted.write_bytes(mounted.read_bytes() + FOREIGN)
    assert site.resolve()
    if by_package:
        (script,) = (part for part in POSTRM.read_text().split("\n\n") if "/etc/hosts" in part)
        script = script.replace("/etc/hosts", str(site.hosts))
        subprocess.run(["sh", "-ec", script, "postrm", "remove"], check=True)
    else:
        lifecycle.remove(site.machine, "web", print)
    assert mounted.read_bytes() == FOREIGN * 2


def test_a_later_bridge_does_not_take_the_port_of_another_caller(site: Site) -> None:
    site.start(site.add("web", upstream_bind="172.18.0.1"))
    site.start(site.add("shop", "db:5432"))
    with pytest.raises(CommandError, match="the calls of web to db"):
        site.add("shop", "db:5432", upstream_bind="172.18.0.1")


def test_a_name_keeps_its_port_if_the_other_port_is_edited(site: Site) -> None:
    site.start(site.add("web"))
    path = definition.path_of(site.machine.folder, "web")
    path.write_text(path.read_text().replace(": 20000", ": 7000"))
    site.db_ports = []
    repaired = site.add("web", is_repair=True)
    assert [port for _, port in repaired.aliases] == [7000, 5432]


def test_the_catalog_cannot_give_a_name_the_port_of_the_agent(site: Site) -> None:
    site.db_ports = [8500]
    assert not site.add("web").aliases


@pytest.mark.parametrize("address", ["127.0.0.1", "0.0.0.0", "172.18.0.1"])
def test_a_running_sidecar_of_an_earlier_release_only_gains_listeners(
    site: Site, address: str
) -> None:
    earlier = definition.Definition(
        "web", "web", 80, "", (DeclaredUpstream("db", "", 20000),), 21000
    )
    edit = f'20000, "local_bind_address": "{address}"'
    site.machine.folder.mkdir()
    path = definition.path_of(site.machine.folder, "web")
    path.write_text(definition.encode(earlier.document()).replace("20000", edit))
    site.sockets.add((address, 20000))
    site.start(site.add("web", is_repair=True))
    upstream = site.add("web", port=80, upstream_bind="172.18.0.1")
    assert (upstream.address, upstream.port) == (address, 20000)
    assert names.endpoint_of(upstream) == "db.mesh.consul:5432"


def test_a_full_disk_leaves_no_part_of_a_line(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    pwrite = os.pwrite

    def write_what_fits(descriptor: int, content: bytes, offset: int) -> int:
        if not (space := len(FOREIGN) + 18 - offset):
            raise OSError(errno.ENOSPC, "No space left on device")
        return pwrite(descriptor, content[:space], offset)

    monkeypatch.setattr(os, "pwrite", write_what_fits)
    site.add("web")
    assert "cannot update the names" in site.messages[-1]
    assert site.hosts.read_bytes() == FOREIGN


@pytest.mark.parametrize("domain", ["consul", "mesh.example"])
@pytest.mark.parametrize("label", ["db", "mesh", "from.dc2", "db.mesh", "db.mesh.peer", "My_Db"])
def test_a_host_name_selects_its_own_upstream(label: str, domain: str) -> None:
    upstream = DeclaredUpstream.parse(f"{label}.mesh.{domain}:80", f"{domain}.")
    assert (upstream.label, upstream.name_port) == (label, 80)


@pytest.mark.parametrize("text", ["db.mesh.dc2.consul", "db.mesh.dc2:80", "db.mesh.consul.dc2"])
def test_a_misplaced_datacenter_is_not_ignored(text: str) -> None:
    with pytest.raises(CommandError, match="must look like"):
        DeclaredUpstream.parse(text)


def test_a_change_names_the_options_that_it_drops(site: Site) -> None:
    for _ in range(2):
        site.add(
            "web",
            port=80,
            check_path="/up",
            address="172.18.0.2",
            upstream_bind="172.18.0.1",
            tags=("old",),
            meta={"team": "a"},
        )
    assert not site.messages
    site.add("web", "api", port=80, tags=("blue",))
    dropped = "-upstream db -upstream-bind 172.18.0.1 -address 172.18.0.2 -check /up -tag old -meta team=a"
    assert site.messages[0].endswith(f"did not repeat: {dropped}")


@pytest.mark.parametrize(("timeout_ms", "warns"), [(None, True), (0, False)])
def test_only_a_forgotten_timeout_causes_a_warning(
    site: Site, monkeypatch: pytest.MonkeyPatch, timeout_ms: int | None, warns: bool
) -> None:
    monkeypatch.setattr("proconsul.host.services.planning.check_timeout", Mock())
    site.add("web", port=80, timeout_ms=1000)
    site.add("web", port=80, timeout_ms=timeout_ms)
    assert ("did not repeat: -timeout 1s" in "".join(site.messages)) == warns


@pytest.mark.parametrize(("port", "warns"), [(8500, True), (21001, True), (8080, False)])
def test_a_name_port_that_callers_cannot_use_causes_a_warning(
    site: Site, port: int, warns: bool
) -> None:
    site.add("web", port=80, name_port=port)
    assert ("Choose another -name-port" in "".join(site.messages)) == warns
