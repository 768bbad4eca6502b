"""The rules of `services firewall` in a real kernel. Small servers stand in for applications and sidecars."""

import shlex
from collections.abc import Iterator
from copy import replace
from ipaddress import ip_address
from pathlib import Path

import pytest

from proconsul.host.firewall import rules
from proconsul.host.firewall.guards import CallerGuard, GuardedPort, Guards
from proconsul.host.firewall.rules import FirewallTable
from proconsul.host.firewall.users import UserIds
from proconsul.host.services import callers, definition
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.mesh.envoy.external_target import ExternalTarget
from tests.e2e import local_users
from tests.e2e.local_users import (
    BRIDGE,
    CONTAINER,
    DAEMON,
    DIRECTORY,
    DYNAMIC,
    HOMED,
    IN_CONTAINER,
    NOBODY,
    ROOT,
    SUBORDINATE,
    add_container,
    publish,
    python,
    serve,
)
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer]

ADA = 51001
EVE = 51002
ALLOWED = {ROOT, DAEMON, DYNAMIC, ADA}
EVERYBODY = ALLOWED | {EVE, HOMED, NOBODY, SUBORDINATE, DIRECTORY}
DB = DeclaredUpstream("db", "", 20000, aliases=(("127.128.0.1", 5433), (BRIDGE, 5433)))
WEB = Definition("web", "web", port=3000, check_path="", upstreams=(DB,))
HOLD = """
import socket, sys
held = []
for _ in range(5):
    try:
        held.append(socket.create_connection((sys.argv[1], 8443), 5))
    except ConnectionRefusedError:
        pass
print("held", len(held), flush=True)
sys.stdin.read()
"""
KEEP_CALLING = f"""
import os, socket, time
os.setuid({EVE})
connection = socket.create_connection((b"127.0.0.1", 3000))
while True:
    connection.sendall(b"call")
    print(connection.recv(99)[:12], flush=True)
    time.sleep(0.05)
"""


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Machine]]:
    """The first one has an /etc and a /run of its own, and the directory `config` as /etc/proconsul."""
    peers.namespaces()
    peers.nft()
    with some_machines(tmp_path, [1, 2]) as found:
        found[0].types(
            "mkdir -m 700 config layers && mount -t tmpfs none layers && mkdir layers/{upper,work}"
            " && mount -t overlay -o lowerdir=/etc,upperdir=layers/upper,workdir=layers/work none /etc"
            " && mount -t tmpfs none /run && touch config/agent.hcl"
            " && mkdir -p /etc/proconsul && mount --bind config /etc/proconsul"
        )
        yield found


def add(machine: Machine, service: Definition, *, is_port_public: bool = False) -> None:
    folder = machine.directory / "config"
    path = definition.path_of(folder, service.id)
    path.write_text(definition.encode(service.document()))
    path.chmod(0o600)
    callers.store(folder, service.id, AllowedUsers((str(ADA),), is_port_public=is_port_public))


def named(name: str, port: int, **changes: object) -> Definition:
    return replace(WEB, name=name, id=name, port=port, upstreams=(), **changes)


def who_calls(machine: Machine, address: str, prefix: str = "") -> set[int]:
    return local_users.callers(machine, address, EVERYBODY, prefix)


def load(machine: Machine, table: FirewallTable) -> None:
    machine.types(f"echo {shlex.quote(table.script)} | nft -f -")


@pytest.mark.ci
def test_only_known_users_call_whatever_other_software_does(machines: list[Machine]) -> None:
    machine, device = machines
    add_container(machine)
    add(machine, WEB)
    add(machine, named("shop", 8080))
    add(machine, named("plc", 502, external=ExternalTarget(host=device.address, port=502)))
    for address in ("127.0.0.1:3000", "127.0.0.1:20000", f"{BRIDGE}:5433"):
        serve(machine, address)
    serve(machine, f"{CONTAINER}:80", IN_CONTAINER)
    serve(device, f"{device.address}:502")
    machine.types("proconsul services firewall")
    machine.types("proconsul services firewall -watch &> watcher.log & watcher=$!")

    machine.types("iptables -I OUTPUT -o lo -j ACCEPT")
    publish(machine, 8080, 80)
    for address in ("127.0.0.1:3000", "127.0.0.1:20000", "127.0.0.1:8080", f"{device.address}:502"):
        assert who_calls(machine, address) == ALLOWED, address
    assert who_calls(machine, f"{BRIDGE}:5433", IN_CONTAINER) == EVERYBODY

    table = "inet proconsul_services"
    for count, change in enumerate(("flush ruleset", f"insert rule {table} before_nat accept"), 1):
        machine.types(f"nft {change}")
        until_seen(machine, "grep -c Restored watcher.log", str(count))
        assert who_calls(machine, "127.0.0.1:20000") == ALLOWED
    mapped = machine.types("cat /proc/$watcher/maps")
    assert [name for name in ("libc.", "_ssl", "_hashlib", "msgspec") if name in mapped] == [
        "libc."
    ]
    machine.tries("kill -KILL $watcher; wait $watcher")
    assert who_calls(machine, "127.0.0.1:20000") == ALLOWED


@pytest.mark.nightly
def test_an_application_is_spared_only_while_it_listens_on_all_addresses(
    machines: list[Machine],
) -> None:
    machine, _ = machines
    add(machine, named("ssh", 22), is_port_public=True)
    machine.types("proconsul services firewall")
    for listening, calling, expected in (
        ("0.0.0.0", "127.0.0.1", EVERYBODY),
        ("127.0.0.1", "127.0.0.1", ALLOWED),
        ("::", "::1", EVERYBODY),
        ("::1", "::1", ALLOWED),
    ):
        server = serve(machine, f"{listening}:22")
        assert who_calls(machine, f"{calling}:22") == expected
        machine.tries(f"kill {server}; wait {server}")
    add_container(machine)
    serve(machine, f"{CONTAINER}:80", IN_CONTAINER)
    publish(machine, 22, 80)
    assert who_calls(machine, "127.0.0.1:22") == ALLOWED


@pytest.mark.nightly
def test_a_container_is_guarded_at_its_address_and_at_a_port_that_leads_there(
    machines: list[Machine],
) -> None:
    machine, _ = machines
    add_container(machine)
    serve(machine, f"{CONTAINER}:80", IN_CONTAINER)
    publish(machine, 8080, 80)
    add(machine, named("shop", 80, address=CONTAINER))
    machine.types("proconsul services firewall")
    assert who_calls(machine, f"{CONTAINER}:80") == who_calls(machine, "127.0.0.1:8080") == ALLOWED


@pytest.mark.nightly
def test_a_connection_from_a_time_without_rules_ends(machines: list[Machine]) -> None:
    machine, _ = machines
    add(machine, WEB)
    serve(machine, "127.0.0.1:3000")
    machine.types(f"{python(KEEP_CALLING)} &> calls &")
    until_seen(machine, "cat calls", "200")
    machine.types("proconsul services firewall")
    until_seen(machine, "cat calls", "ConnectionResetError")


@pytest.mark.nightly
def test_a_name_with_another_port_does_not_lead_to_this_machine(machines: list[Machine]) -> None:
    machine, _ = machines
    add(machine, WEB)
    for port in (5432, 5433):
        serve(machine, f"0.0.0.0:{port}")
    machine.types("proconsul services firewall")
    assert who_calls(machine, "127.128.0.1:5432") == set()
    assert who_calls(machine, "127.128.0.1:5433") == ALLOWED
    assert who_calls(machine, "127.0.0.1:5432") == EVERYBODY


@pytest.mark.nightly
def test_a_udp_port_at_all_addresses_takes_only_its_users_datagrams(
    machines: list[Machine],
) -> None:
    machine, _ = machines
    guard = CallerGuard(GuardedPort(None, 161, "udp"), UserIds.of([ADA]))
    load(machine, rules.guarding_table("test", Guards([guard])))
    script = (
        "import os, socket, sys; os.setuid(int(sys.argv[1]));"
        " socket.socket(type=socket.SOCK_DGRAM).sendto(b'', (sys.argv[2].encode(), 161))"
    )
    for address in ("127.0.0.1", machine.address):
        machine.types(python(script, ADA, address))
        assert "not permitted" in machine.tries(python(script, EVE, address))[0]


@pytest.mark.nightly
def test_one_address_holds_a_limited_number_of_connections_unless_it_is_exempt(
    machines: list[Machine],
) -> None:
    gateway, stranger = machines
    gateway.types("ip address add fd00::1/64 dev lan nodad")
    stranger.types("ip address add fd00::2/64 dev lan nodad")
    for address in (gateway.address, "fd00::1"):
        serve(gateway, f"{address}:8443")

    def held_by(machine: Machine, address: str) -> int:
        machine.types(f"rm -f held; sleep infinity | {python(HOLD, address)} > held &")
        return int(until_seen(machine, "cat held", r"held \d").split()[-1])

    load(gateway, rules.limiting_table("test", [8443], 3, []))
    assert [held_by(stranger, gateway.address), held_by(stranger, "fd00::1")] == [3, 3]
    assert held_by(gateway, gateway.address) == 5
    load(gateway, rules.limiting_table("test", [8443], 3, [ip_address("fd00::2")]))
    assert [held_by(stranger, gateway.address), held_by(stranger, "fd00::1")] == [0, 5]


@pytest.mark.nightly
def test_the_id_of_a_deleted_user_soon_loses_its_access(machines: list[Machine]) -> None:
    machine, _ = machines
    add(machine, WEB)
    callers.store(machine.directory / "config", "web", AllowedUsers(("ada",)))
    serve(machine, "127.0.0.1:20000")
    machine.types(f"echo ada:x:{ADA}:{ADA}::/:/bin/sh >> /etc/passwd")
    machine.types("proconsul services firewall -watch &> watcher.log &")
    listing = "nft list table inet proconsul_services"
    until_seen(machine, listing, str(ADA))  # The next regular refresh is 20 s away.
    assert who_calls(machine, "127.0.0.1:20000") == ALLOWED
    machine.types("sed -i s/^ada:/eve:/ /etc/passwd")
    until_seen(machine, f"{listing} | grep -c {ADA}", "^0$", within_s=15)
    assert who_calls(machine, "127.0.0.1:20000") == ALLOWED - {ADA}
