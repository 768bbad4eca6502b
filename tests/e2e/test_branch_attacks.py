"""The attacks of a stolen server succeed from a full member, and fail from a branch.

All agents and Envoys are real, were made by `proconsul setup`, and are behind the documented firewall.

See docs/design/branches.md.
"""

import json
import re
import ssl
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.federation.roles import Promotion
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.proxy_defaults import ProxyConfigEntry
from proconsul.host.setup.saved_state import SavedState
from proconsul.mesh.envoy.names import caller_hints
from proconsul.rpc import methods
from tests.e2e.e2e_support import settles
from tests.e2e.setup_federation import GET, Node
from tests.e2e.stolen_server import StolenServer
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci, pytest.mark.timeout(600)]

BOTH = "server,gateway"
LEDGER = """python3 -c '
import socket
listener = socket.create_server(("127.0.0.1", 8080))
callers = []
while True:
    callers.append(listener.accept()[0])
    try:
        callers[-1].send(b"welcome\\n")
    except OSError:
        pass
' > ledger.log 2>&1 &"""
CALL = "timeout 10 head -1 < /dev/tcp/127.0.0.1/5000 | grep welcome"
HINTS = {
    hint
    for datacenter in ("dc1", "dc2", "shop7")
    for service in ("payments", "till")
    for hint in caller_hints(service, datacenter)
}


@dataclass
class Sites:
    """`ledger` runs on a client of dc1. It admits `payments`, and the `till` of the branch."""

    centre: Node
    client: Node
    member: StolenServer
    branch: StolenServer
    token: str

    def record(self) -> Membership:
        self.centre.run("proconsul snapshot save now.snap")
        with (self.centre.shell.directory / "now.snap").open("rb") as archive:
            return SavedState(archive).record


def _add_service(node: Node, arguments: str) -> None:
    (command,) = re.findall(
        r"connect envoy .*", node.run(f"proconsul services add -dir own {arguments}")
    )
    node.run(f"(unset CONSUL_HTTP_TOKEN; proconsul {command} >> sidecars.log 2>&1 &)")


@pytest.fixture(
    params=["", pytest.param("-outbound-only", marks=pytest.mark.nightly)], ids=["direct", "tunnel"]
)
def sites(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Sites]:
    peers.namespaces()
    with some_machines(tmp_path, range(1, 5), only_gateways((1, 2), (3,), (4,))) as shells:
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        centre = Node(shells[0], "dc1", "s1", BOTH)
        client = Node(shells[1], "dc1", "c1", "client")
        member = Node(shells[2], "dc2", "t1", BOTH)
        branch = Node(shells[3], "shop7", "u1", BOTH)
        assert not centre.set_up()
        token = centre.run("cat own/config/tokens/management")
        for node in (centre, client, member):
            node.run(f"export CONSUL_HTTP_TOKEN={token}")
        centre.wait_until_ready()
        for node, options in {
            client: "-role client -service ledger",
            member: "",
            branch: f"-branch -service till {request.param}",
        }.items():
            output = centre.until(f"proconsul federation invite {node.datacenter} {options}")
            assert not node.set_up("-join " + re.findall(r"proconsul1_\S+", output)[0])
            if node is branch:
                node.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
            node.wait_until_ready()
        centre.run("proconsul intention create payments ledger")
        centre.run("proconsul intention create dc:shop7/till ledger")
        client.run(LEDGER)
        _add_service(client, "ledger -port 8080")
        _add_service(branch, "till -upstream ledger:5000")
        branch.until(CALL)
        for node in (centre, member, branch):
            node.until("proconsul federation status")
        yield Sites(
            centre, client, StolenServer(member, centre), StolenServer(branch, centre), token
        )


def _running_a_command(command: str, token: str) -> ConfigEntryRequest:
    """Envoy runs the body of a Lua filter when it loads the listener."""
    types = "type.googleapis.com/envoy.extensions.filters"
    lua = {"@type": f"{types}.http.lua.v3.Lua", "inline_code": f"os.execute('{command}')"}
    manager = {
        "@type": f"{types}.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "public",
        "route_config": {},
        "http_filters": [
            {"name": "envoy.filters.http.lua", "typed_config": lua},
            {
                "name": "envoy.filters.http.router",
                "typed_config": {"@type": f"{types}.http.router.v3.Router"},
            },
        ],
    }
    name = "envoy.filters.network.http_connection_manager"
    listener = {
        "@type": "type.googleapis.com/envoy.config.listener.v3.Listener",
        "name": "public",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 21999}},
        "filter_chains": [{"filters": [{"name": name, "typed_config": manager}]}],
    }
    config = {"envoy_public_listener_json": json.dumps(listener)}
    entry = ProxyConfigEntry(kind="proxy-defaults", name="global", config=config)
    return ConfigEntryRequest("upsert", "dc1", entry, token)


def _steal_secrets(sites: Sites) -> None:
    (gossip_key,) = json.loads(sites.centre.run(f"{GET}/operator/keyring"))[0]["Keys"]
    for secret in (sites.token, gossip_key):
        assert not sites.branch.finds_on_disk(secret)
        assert sites.member.finds_on_disk(secret)
    assert not sites.branch.gets_snapshot(sites.token)
    assert sites.member.gets_snapshot(sites.token)

    own_view = sites.branch.read_acls("shop7", sites.token)
    assert b"global-management" in own_view
    assert sites.token.encode() not in own_view
    assert b"Permission denied" in sites.branch.read_acls("dc2", sites.token)
    assert sites.token.encode() in sites.member.read_acls("dc2", sites.token)


def _run_a_command_in_a_sidecar(sites: Sites) -> None:
    trace = sites.client.shell.directory / "owned"
    request = _running_a_command(f"touch {trace}", sites.token)
    assert b"Permission denied" in sites.branch.call(methods.CONFIG_ENTRY_APPLY, request)
    assert "os.execute" not in sites.centre.run(f"{GET}/config/proxy-defaults")
    assert not trace.exists()
    sites.member.call(methods.CONFIG_ENTRY_APPLY, request)
    sites.client.until(f"test -e {trace}")


def _revoke_a_machine(sites: Sites) -> None:
    (victim,) = sites.record().members("dc1", "c1")
    rows = Membership.of(
        Revocation(Revoked.MACHINE, victim.enrolment_id), Revocation(Revoked.KEY, victim.key_id)
    )
    sites.branch.exchange(sites.branch.roles, rows)
    sites.client.run("proconsul kv put still here")
    assert sites.record().is_active(victim)
    sites.member.exchange(sites.member.roles, rows)

    def is_revoked() -> None:
        assert not sites.record().is_active(victim)

    settles(is_revoked)


def _become_the_primary(sites: Sites) -> None:
    for thief, expected in ((sites.branch, "dc1"), (sites.member, "dc2")):
        promotion = Promotion(1, time.time_ns(), thief.victim.datacenter, "dc1", forced=True)
        thief.exchange(thief.roles.promoted(promotion), Membership())
        agent = json.loads(sites.centre.run(f"{GET}/agent/self"))
        assert agent["Config"]["PrimaryDatacenter"] == expected


@pytest.mark.nightly
def test_only_a_full_member_takes_the_federation(sites: Sites) -> None:
    _steal_secrets(sites)
    _run_a_command_in_a_sidecar(sites)
    _revoke_a_machine(sites)
    _become_the_primary(sites)


def _passes_as(thief: StolenServer, datacenter: str, service: str) -> bool:
    """Tries a forged certificate at every filter chain of `ledger`."""
    identity = thief.forge(datacenter, service)
    for hints in ([], *([hint] for hint in HINTS)):
        if stream := thief.open_call("ledger", identity, hints):
            stream.close()
            return True
    return False


@pytest.mark.nightly
def test_a_branch_poses_as_nobody_else_and_a_removal_ends_the_calls_of_both(sites: Sites) -> None:
    for datacenter, service in (("dc1", "payments"), ("shop7", "payments"), ("dc2", "till")):
        assert not _passes_as(sites.branch, datacenter, service)
    callers = (sites.member, "dc1", "payments"), (sites.branch, "shop7", "till")
    for thief, datacenter, service in callers:
        identity = thief.forge(datacenter, service)
        stream = thief.open_call("ledger", identity, caller_hints(service, datacenter))
        assert stream
        with stream:
            sites.centre.run(f"proconsul federation remove -force {thief.victim.datacenter}")
            removed = time.monotonic()
            with suppress(ssl.SSLError, ConnectionError):
                assert stream.recv(1) == b""
        print(
            f"the call from {thief.victim.datacenter} ended after {time.monotonic() - removed:.1f} s"
        )
        assert not _passes_as(thief, datacenter, service)

    sites.centre.run(
        """echo '{"Provider": "consul", "Config": {"PrivateKeyBits": 384}}' > ca.json
        proconsul connect ca set-config -config-file ca.json"""
    )
    sites.client.until(f"{GET}/agent/connect/ca/roots", '"Active": ?false')
    sites.centre.run("proconsul machines grant dc1/c1 payments")
    _add_service(sites.client, "payments -upstream ledger:5000")
    sites.client.until(CALL)
    assert not any(_passes_as(*caller) for caller in callers)
