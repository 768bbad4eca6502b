"""The simulation itself: ordinary procedures work in it, and its faults have their real effects."""

import signal
from collections.abc import Callable
from unittest import mock

import pytest

from tests.sim.federation.layouts import (
    one_server,
    only_primary,
    server_and_client,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.support.simulation.commands import run_blocking
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service
from tests.support.simulation.templates import Layout, Template
from tests.support.simulation.thief import Thief


@pytest.mark.nightly
@starts_from(only_primary)
def test_a_call_passes_both_gateways_only_while_an_intention_allows_it(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    t1, _, c2 = federation.add_datacenter("dc2", t1="server", gw2="gateway", c2="client")
    web = Service(s1, "web", ["api.dc2"])
    api = Service(c2, "api")
    s1.run("intention create web api")
    federation.until(lambda: web.calls(api))
    assert s1.dig("api.service.dc2.consul") == [c2.address]

    s1.run("tls ca rotate")
    federation.until(lambda: federation.promote("dc2"))
    assert web.calls(api)
    t1.run("intention create -replace -deny web api")
    federation.until(lambda: not web.calls(api), 5)


@pytest.mark.ci
@starts_from(three_servers)
def test_a_write_survives_a_power_failure_of_all_servers(federation: Federation) -> None:
    servers = federation.of("dc1")
    servers[0].put("/v1/kv/a", b"1")
    for server in servers:
        server.power_off()
    for server in servers[1:]:
        server.power_on()
    assert federation.until(lambda: servers[1].get("/v1/kv/a?raw")) == 1


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_partition_cuts_only_one_direction(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    federation.cut([t1], [s1])
    assert s1.http("PUT", "/v1/kv/a?dc=dc2")
    assert not t1.http("PUT", "/v1/kv/a?dc=dc1")
    federation.heal()
    federation.until(t1.status)


@pytest.mark.ci
@starts_from(server_and_client)
def test_tls_checks_certificates_by_the_clock_of_the_machine(federation: Federation) -> None:
    _, c1 = federation.of("dc1")
    c1.clock_offset_s = -30 * 86400
    c1.restart()
    federation.until(lambda: b"not yet valid" in c1.http("GET", "/v1/catalog/nodes").body)


@pytest.mark.ci
@starts_from(one_server)
def test_a_full_disk_refuses_writes_until_it_has_space(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    s1.is_disk_full = True
    assert not s1.http("PUT", "/v1/kv/a")
    s1.is_disk_full = False
    federation.until(lambda: s1.http("PUT", "/v1/kv/a"))


@starts_from(two_datacenters)
def test_the_attacks_of_a_thief_succeed_until_somebody_revokes_the_keys(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    federation.until(lambda: Thief(t1).signers)
    thief = Thief(t1)
    assert thief.valid_tokens(s1) == list(thief.tokens) != []
    assert list(thief.attack(s1)) == [
        "makes an RPC as t1.dc2",
        "gets a CA certificate as t1.dc2",
        "is readmitted as t1.dc2",
    ]
    assert "renews the certificate of t1.dc2" in thief.attack(t1)


def inode(machine: Machine) -> int:
    return machine.wait(run_blocking((machine.data / "node-id").stat)).st_ino


@starts_from(one_server)
def test_an_earlier_disk_has_its_inodes_only_after_a_block_level_copy(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    original = inode(s1)
    s1.put("/v1/kv/a", b"1")
    image = s1.save_disk()
    s1.put("/v1/kv/a", b"2")
    assert inode(s1.clone()) == original != inode(s1.clone(by_block=False))
    s1.return_disk(image, by_block=True)
    s1.power_on()
    assert inode(s1) == original
    assert federation.until(lambda: s1.get("/v1/kv/a?raw")) == 1


@pytest.mark.ci
def test_forks_share_neither_memory_nor_files(templates: Callable[[Layout], Template]) -> None:
    template = templates(server_and_client)
    federation = template.federation
    s1 = federation["s1"]

    def scenario() -> None:
        assert s1.put("/v1/kv/once?cas=0", b"1") is True
        assert "c2" not in (s1.data / "serf/local.snapshot").read_text()
        federation.add("dc1", "c2", "client")
        federation.until(lambda: "c2" in (s1.data / "serf/local.snapshot").read_text())
        s1.restart()
        federation.until(lambda: s1.get("/v1/kv/once?raw") == 1)
        s1.lose_disk()

    template.run(scenario)
    template.run(scenario)


@pytest.mark.ci
def test_a_failure_in_a_fork_fails_the_test(templates: Callable[[Layout], Template]) -> None:
    template = templates(server_and_client)
    s1 = template.federation["s1"]

    def crash_in_agent() -> None:
        s1.running["agent"].call_soon(divmod, 1, 0)
        template.federation.sleep(1)

    for scenario, report in (
        (lambda: s1.get("/v1/kv/missing"), "404"),
        (crash_in_agent, "ZeroDivisionError"),
        (lambda: signal.raise_signal(signal.SIGKILL), "exited with -9"),
    ):
        with pytest.raises(pytest.fail.Exception, match=report):
            template.run(scenario)


@pytest.mark.ci
def test_a_simulated_command_does_not_swallow_an_interrupt_of_the_tests() -> None:
    with (
        simulate() as federation,
        mock.patch("proconsul.cli.main._dispatch", side_effect=KeyboardInterrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        federation.machine("dc1", "s1", "server").try_run("version")
