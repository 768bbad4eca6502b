"""An operator's tasks after the first call, from the package under real systemd, with no hand-made file.

Each task takes at most two commands on each side. All of them still work after an upgrade and a reboot, and
their removal restores the earlier state. A network namespace behind a bridge stands in for a container.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from proconsul.dev.waiting import Missing, until
from proconsul.host.services.definition import path_of
from proconsul.host.texts import CONFIG_DIRECTORY
from tests.e2e import outside_services
from tests.e2e.bare_machines import SLOW_S, install, packages, reboot
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support.certs import TestAuthority

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(2400)]

SHARED = "/mnt/machines"
CURL = "curl -sS -m 10"
GET = f"{CURL} -f -H X-Consul-Token:$MANAGEMENT localhost:8500/v1"
IN_CONTAINER = "nsenter --net=/run/netns/api"
CONTAINER = f"""ip link delete app0; ip link delete api0; ip netns add api
ip link add app0 up type bridge; ip address add 172.18.0.1/24 dev app0
ip link add api0 up master app0 type veth peer name eth0 netns api
{IN_CONTAINER} sh -c 'ip link set eth0 up; ip address add 172.18.0.2/24 dev eth0'
mkdir -p www; echo from the container > www/index.html
systemd-run -u application {IN_CONTAINER} python3 -m http.server -d /root/www 8080"""
APPLICATION = "systemd-run -u application /usr/local/sbin/traffic serve 3000"
TLS_FILES = (
    f"-tls-ca-file {SHARED}/ca.pem -tls-cert-file {SHARED}/ca-customer.pem"
    f" -tls-key-file {SHARED}/ca-customer-key.pem"
)
ADD_WEB = "services add web -port 3000 -upstream api,db,billing,cache"
WEB_FILE = path_of(CONFIG_DIRECTORY, "web")
ENTRY_KINDS = (
    "exported-services,mesh,proxy-defaults,service-defaults,service-failover,service-intentions,"
    "service-resolver,terminating-gateway"
)
STATE = {
    # A splicer's directory gets another name at each start, so these are counted.
    # The agent's heartbeat begins with its first check, and belongs to no task.
    "files": "find /etc /run/proconsul* /var/lib/proconsul-sockets ! -name 'proconsul-alive-*'"
    " -printf '%p %m %u:%g\\n'"
    " | sed -E 's/(proconsul-splicer-)[a-z0-9_]+/\\1/' | sort | uniq -c",
    "contents": "find /etc -type f -exec md5sum {} +",
    "hosts": "cat /etc/hosts",
    "units": "systemctl list-units --all --plain --no-legend 'proconsul*' | awk '{print $1, $3}'",
    "listeners": "ss -Hltn | awk '{print $4}'",
    "tokens": f"{GET}/acl/tokens | jq -c '.[] | [.AccessorID, .Description]'",
    "policies": f"{GET}/acl/{{policies,roles}} | jq '.[].Name'",
    "entries": f"{GET}/config/'{{{ENTRY_KINDS}}}' | jq -c '.[] | del(.CreateIndex, .ModifyIndex)'",
    "catalog": f"{GET}/catalog/services | jq 'keys[]'",
    "checks": f"{GET}/health/state/any | jq -c '.[] | [.Node, .CheckID]'",
    "peerings": f"{GET}/peerings | jq '.[]?.Name'",
}


class Site(NamedTuple):
    """Only the machines of dc2 reach `outside`. Between the clusters, only the gateways' port is open."""

    primary: Machine
    secondary: Machine
    client: Machine
    """It is in dc2, and has no management token in its files."""
    peer: Machine
    outside: Machine
    authority: TestAuthority

    @property
    def agents(self) -> list[Machine]:
        return [self.primary, self.secondary, self.client, self.peer]


@pytest.fixture
def site(tmp_path: Path, packages: Path) -> Iterator[Site]:
    with some_machines(tmp_path, range(1, 6), only_gateways((1,), (2, 3, 5), (4,))) as machines:
        primary, secondary, client, peer, outside = machines
        site = Site(primary, secondary, client, peer, outside, TestAuthority(tmp_path))
        for machine in site.agents:
            _mount_run(machine)
        install(site.agents, packages)
        outside_services.share_psql(tmp_path)
        _start_outside(site)
        _set_up(site)
        yield site


def _mount_run(machine: Machine) -> None:
    """Makes /run a tmpfs, since systemd deletes no runtime directory on a disk. The logs stay outside."""
    machine.types("mkdir -p root/run && mount -t tmpfs -o mode=755 none root/run")
    logs = "proconsul{,-gateway}.log"
    machine.types(f"touch {logs} && ln -s {SHARED}/{machine.directory.name}/{logs} root/run")


def _start_outside(site: Site) -> None:
    files = site.authority.issue("outside", ["db.example.com", "billing.example.com"])
    outside_services.start_postgresql(site.outside, files)
    outside_services.start_web_server(site.outside, files)
    site.authority.issue("customer", ["customer"])
    site.client.types(f"echo {site.outside.address} {{db,billing}}.example.com >> /etc/hosts")


def _set_up(site: Site) -> None:
    for machine in site.agents:
        machine.types(f"hostname m{machine.number}")
    for machine in (site.primary, site.peer):
        task(machine, "setup -role server,gateway")
        machine.types("export MANAGEMENT=$(cat /etc/proconsul/tokens/management)")
    for machine, roles in ((site.secondary, "server,gateway"), (site.client, "client")):
        invite = f"federation invite dc2 -role {roles} -service={{api,db,billing,cache}}"
        (line,) = re.findall(r"proconsul1_\S+", task(site.primary, invite))
        task(machine, f"setup -join - -role {roles} <<< {line}")
        machine.types(f"export MANAGEMENT={site.primary.types('echo $MANAGEMENT')}")
    _start_applications(site)


def _start_applications(site: Site) -> None:
    """As with a container engine, the bridge appears only after the sidecars have started at a boot."""
    site.client.types(CONTAINER)
    for machine in (site.primary, site.peer):
        machine.types(APPLICATION)
        eventually(machine, f"{CURL} localhost:3000", r"^m\d:3000$")
    eventually(site.client, f"{CURL} 172.18.0.2:8080", "from the container")


def task(machine: Machine, first: str, second: str = "") -> str:
    """Runs one side of a task, which is one or two commands of proconsul. Returns their output."""
    return "\n".join(machine.types(f"proconsul {line}", SLOW_S) for line in (first, second) if line)


def eventually(machine: Machine, command: str, wanted: str) -> str:
    return until_seen(machine, f"{command} || sleep 2", wanted, SLOW_S)


def query(host: str) -> str:
    """Returns a command that prints the address from which the database is called."""
    settings = f"host={host} user=postgres connect_timeout=10 sslmode=verify-ca sslrootcert={SHARED}/ca.pem"
    return f"{SHARED}/psql -Atc 'select inet_client_addr()' '{settings}'"


def state_of(site: Site) -> set[tuple[str, int, str]]:
    """Returns a kind from `STATE`, the machine's number and a line, for everything that exists."""
    return {
        (kind, machine.number, line)
        for machine in site.agents
        for kind, command in STATE.items()
        for line in machine.tries(command, SLOW_S)[0].splitlines()
    }


def test_each_task_takes_two_commands_survives_a_reboot_and_leaves_nothing(site: Site) -> None:
    before = state_of(site)
    _add_external_services(site)
    _add_container(site)
    _add_callers(site)
    _share_with_peer(site)
    _add_colleague(site)
    _check_all(site)
    assert {kind for kind, _, _ in state_of(site) - before} == STATE.keys()

    site.client.types("dpkg -i new/proconsul_*.deb", SLOW_S)
    _check_calls(site)
    site.primary.types("sed -i '/# proconsul$/d' /etc/hosts")  # as cloud-init may do
    reboot(*site.agents)
    _start_applications(site)
    _check_all(site)
    _check_failures_outside(site)

    _remove_all(site)

    def check_state() -> None:
        if differences := state_of(site) ^ before:
            raise Missing(str(sorted(differences)))

    until(check_state, "the earlier state is back", SLOW_S)


def _add_external_services(site: Site) -> None:
    for options, remedy in (
        ("web -external db.example.com:5432", "machines grant dc2/m3 web"),
        ("db -external db.example.com:5432 -tls", "PostgreSQL"),
        ("billing -external billing.example.com:443 -tls", "-tls-ca-file"),
    ):
        assert remedy in site.client.types(f"! proconsul services add {options}", SLOW_S)
    task(site.client, "services add db -external db.example.com:5432")
    task(site.secondary, f"services add db -external {site.outside.address}:5432")
    task(
        site.client,
        "services add billing -external billing.example.com:443 -protocol http -check /health"
        f" {TLS_FILES}",
    )
    by_address = f"-external {site.outside.address}:443 -tls-server-name billing.example.com"
    task(site.secondary, f"services add cache {by_address} {TLS_FILES}")


def _add_container(site: Site) -> None:
    add = "services add api -address 172.18.0.2 -port 8080 -protocol http -check /"
    output = task(site.client, f"{add} -upstream db -upstream-bind 172.18.0.1")
    assert re.search("Warning: .* the identity of api", output), output
    task(site.primary, "intention create api db")


def _add_callers(site: Site) -> None:
    primary = site.primary
    task(primary, f"{ADD_WEB} -tag old", "intention create web '*'")
    task(
        primary,
        "services add report -upstream db.from.report,api.from.report",
        "intention create report db",
    )
    # This is the only edit, since the task is to keep it.
    primary.types(f"jq .service.weights.passing=7 {WEB_FILE} > edited && cp edited {WEB_FILE}")
    task(primary, f"{ADD_WEB} -tag blue -meta team=shop")


def _share_with_peer(site: Site) -> None:
    task(site.peer, "services add ledger -port 3000")
    token = task(
        site.peer,
        "peering generate-token -name shop -through-gateways 2> /dev/null",
        "services export -name ledger -consumer-peers shop -allow report",
    ).split()[0]
    task(
        site.primary,
        f"peering establish -name bank -through-gateways -peering-token {token}",
        "services add report -upstream db.from.report,api.from.report,ledger.bank.peer",
    )


def _add_colleague(site: Site) -> None:
    token = json.loads(task(site.primary, "acl viewer alice -format json 2> /dev/null"))
    assert token["ExpirationTime"]
    site.primary.types(f"export POLICY={token['Policies'][0]['ID']}")
    for machine in (site.primary, site.client):
        machine.types(f"export VIEWER={token['SecretID']} ACCESSOR={token['AccessorID']}")


def _check_all(site: Site) -> None:
    _check_calls(site)
    _check_registrations(site)
    _check_colleague_and_traffic(site)
    for machine in (site.secondary, site.client, site.peer):
        eventually(machine, "proconsul status && echo all is well", "all is well")


def _check_calls(site: Site) -> None:
    primary = site.primary
    eventually(primary, f"{CURL} api.mesh.consul:8080", "^from the container$")
    eventually(primary, f"{CURL} api.from.report.mesh.consul:8080", "^RBAC: access denied$")
    eventually(primary, f"{CURL} billing.mesh.consul:443", "^billing for billing.example.com$")
    eventually(primary, f"{CURL} cache.mesh.consul:443", "^billing for cache.mesh.consul:443$")
    eventually(primary, f"{CURL} ledger.bank.peer.mesh.consul:3000", "^m4:3000$")
    for forwarder in (site.secondary, site.client):
        wanted = f"^{forwarder.address}$"
        eventually(primary, query("db.mesh.consul"), wanted)
        eventually(primary, query("db.from.report.mesh.consul"), wanted)
        eventually(site.client, f"{IN_CONTAINER} {query('172.18.0.1')}", wanted)


def _check_registrations(site: Site) -> None:
    services = json.loads(site.primary.types(f"{GET}/agent/services"))
    web = services["web"]
    assert (web["Tags"], web["Meta"]["team"], web["Weights"]["Passing"]) == (["blue"], "shop", 7)
    for name, is_open in (("web", True), ("report", False)):
        port = services[f"{name}-sidecar-proxy"]["Port"]
        _, status = site.primary.tries(f"(: > /dev/tcp/{site.primary.address}/{port})")
        assert (status == 0) == is_open


def _check_colleague_and_traffic(site: Site) -> None:
    for request in ("operator/keyring", "acl/tokens", "snapshot", "kv/a -X PUT"):
        command = f"{CURL} -i -H X-Consul-Token:$VIEWER localhost:8500/v1/{request}"
        assert re.search("HTTP/1.1 (403|500).*denied", site.client.types(command), re.DOTALL)
    calls = f"until [ -e enough ]; do {CURL} api.mesh.consul:8080; sleep 0.2; done"
    site.primary.types(f"rm -f enough; ({calls}) &> /dev/null &")
    rate = (
        '.Calls[] | select(.Source == "web" and .Destination == "api") | .Rate > 0 and .Errors == 0'
    )
    eventually(
        site.client,
        f"proconsul mesh top -token $VIEWER -format json | jq '.Gaps == [] and ({rate})'",
        "^true$",
    )
    site.primary.types("touch enough; wait &> /dev/null")
    eventually(site.primary, "proconsul mesh why -token $VIEWER web db", "No fault was found")


def _check_failures_outside(site: Site) -> None:
    task(site.client, "services drain db")
    callers = {site.primary.types(query("db.mesh.consul")) for _ in range(8)}
    assert callers == {site.secondary.address}
    task(site.client, "services undrain db", "services add billing")

    impostor = site.authority.issue("impostor", ["other.example.com"])
    outside_services.start_web_server(site.outside, impostor)
    for name in ("billing", "cache"):
        assert "billing for" not in site.primary.tries(f"{CURL} {name}.mesh.consul:443")[0]
    for machine in (site.client, site.secondary):
        eventually(machine, "proconsul status", r"Service \w+ +critical[^\n]*certificate")
    eventually(
        site.primary, "proconsul mesh why web billing", r"billing\.example\.com.*certificate"
    )


def _remove_all(site: Site) -> None:
    primary = site.primary
    task(primary, "acl token delete -accessor-id $ACCESSOR", "acl policy delete -id $POLICY")
    task(primary, "services remove web", "intention delete web '*'")
    task(primary, "services remove report", "intention delete report db")
    task(primary, "peering delete -name bank -purge")
    task(site.peer, "peering delete -name shop -purge", "services remove ledger")
    task(primary, "intention delete api db")
    for name in ("api", "billing", "db"):
        task(site.client, f"services remove {name}")
    task(site.secondary, "services remove db", "services remove cache")
