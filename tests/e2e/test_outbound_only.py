"""Branches behind real NAT that forwards nothing, with real agents and Envoys (docs/design/tunnels.md)."""

import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.e2e_support import QUIET_MACHINE
from tests.e2e.nat_sites import TILL, NatSite, nat_sites
from tests.e2e.setup_federation import Node

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.ci]

REPAIR_S = 15.0
PORTS = {"shop1": 5001, "shop2": 5002}
"""The local port of each branch's service at its callers."""
WRITE = "curl -fsS -m 2 -X PUT -H X-Consul-Token:$CONSUL_HTTP_TOKEN localhost:8500/v1/kv/a?dc="


def _call(site: NatSite) -> str:
    return (
        f"timeout 1 head -1 < /dev/tcp/127.0.0.1/{PORTS[site.datacenter]} | grep {site.datacenter}"
    )


def _add_service(node: Node, service: str, *called: NatSite) -> None:
    names = [site.datacenter for site in called]
    upstreams = "".join(f" -upstream till.{name}:{PORTS[name]}" for name in names)
    output = node.until(f"proconsul services add -dir own {service}{upstreams}")
    (command,) = re.findall(r"connect envoy .*", output)
    node.run(f"(unset CONSUL_HTTP_TOKEN; proconsul {command} >> sidecars.log 2>&1 &)")


def _lasting_connections(hub: Node, site: NatSite) -> set[str]:
    """Returns the site's connections to the hub's gateway that stay open for two seconds."""
    command = f"ss -Htn state established sport 8443 dst {site.router.address} | awk '{{print $4}}'"
    return set(hub.run(command).split()) & set(hub.run(f"sleep 2; {command}").split())


def _restart_gateway(hub: Node) -> None:
    hub.stop("connect")
    hub.start("connect")


def test_a_branch_without_an_inbound_port_joins_and_is_called(tmp_path: Path) -> None:
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        shop.join(hub, "-branch -outbound-only")
        hub.until(f"{WRITE}shop1")
        hub.until("proconsul federation status")
        shop.run(f"timeout 5 bash -c ': < /dev/tcp/{hub.shell.address}/8443'")
        hub.run(f"! timeout 1 bash -c ': < /dev/tcp/{shop.router.address}/8443'")
        has_one_worker = "pgrep -g $connect -f -- '--concurrency 1'"
        shop.run(has_one_worker)
        hub.run(f"! {has_one_worker}")


@pytest.mark.nightly
def test_a_first_boot_script_adds_a_service_as_soon_as_a_slow_hub_responds(tmp_path: Path) -> None:
    add = "proconsul services add -dir own till -port 8080"
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        shop.join(hub, "-branch -outbound-only")
        hub.run("kill -STOP -- -$agent")
        shop.until("curl -fs localhost:8500/v1/status/leader", ":8300")
        assert "after its first contact with dc1" in shop.run(f"! {add}")
        hub.run("kill -CONT -- -$agent")
        assert "Registered till" in shop.run(add)


@pytest.mark.nightly
def test_calls_return_after_each_fault_and_end_with_the_removal(tmp_path: Path) -> None:
    with nat_sites(tmp_path, *PORTS) as (hub, (shop, laptop)):
        shop.join(hub, "-branch -outbound-only -service till")
        laptop.join(
            hub, "-branch -outbound-only -often-offline -service till", "-address 127.0.0.1"
        )
        hub.run("proconsul intention create dc:dc1/office till")
        for site, other in ((shop, laptop), (laptop, shop)):
            hub.run(f"proconsul intention create dc:{site.datacenter}/till till")
            site.run(f"{TILL} {site.datacenter} > till.log 2>&1 &")
            _add_service(site, "till -port 8080", other)
        _add_service(hub, "office", shop, laptop)

        def wait_for_calls() -> None:
            for caller, site in ((hub, shop), (hub, laptop), (shop, laptop), (laptop, shop)):
                caller.until(_call(site))

        def repair_s(fault: Callable[[], None]) -> float:
            started = time.monotonic()
            fault()
            wait_for_calls()
            taken_s = time.monotonic() - started
            for name in PORTS:
                hub.until(WRITE + name)
            print(f"[measured] calls {taken_s:.1f} s, RPC {time.monotonic() - started:.1f} s")
            return taken_s

        wait_for_calls()
        times_s = {
            "the relay's gateway is killed": repair_s(lambda: _restart_gateway(hub)),
            "the NAT forgets": repair_s(shop.forget_connections),
            "the public address changes": repair_s(shop.change_public_address),
            "the laptop moves": repair_s(lambda: laptop.set_private_address("192.168.1.7")),
        }
        assert not QUIET_MACHINE or max(times_s.values()) <= REPAIR_S, times_s
        repair_s(lambda: shop.set_private_address("192.168.1.8"))  # Its agent has to restart.
        for node in (hub, shop, laptop):
            node.until("proconsul federation status")

        shop.stop("agent")  # Its gateway keeps dialling, as a thief's would.
        assert _lasting_connections(hub, shop)
        hub.run("proconsul federation remove shop1")
        hub.until(f"! {_call(shop)}")
        deadline = time.monotonic() + 60
        while left := _lasting_connections(hub, shop):
            assert time.monotonic() < deadline, left
        hub.until(_call(laptop))


@pytest.mark.nightly
def test_full_members_with_the_same_private_address_are_told_apart(tmp_path: Path) -> None:
    with nat_sites(tmp_path, "dc2", "dc3") as (hub, sites):
        for site in sites:
            site.join(hub, "-full -outbound-only")
        for site in sites:
            site.until(f"proconsul kv put name {site.datacenter}")
        for node in (hub, *sites):
            for name in ("dc2", "dc3"):
                node.until(f"proconsul kv get -datacenter {name} name", name)
            node.until("proconsul federation status")
        hub.run("proconsul keyring -rotate")
