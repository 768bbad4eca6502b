"""The parts of the guides that CI has no time for, word for word."""

import re
import time
from pathlib import Path

import pytest

from tests.e2e.bare_machines import ROOT, SLOW_S, install, packages, steps_of
from tests.e2e.guided_federation import ADDRESSES, PUBLIC, Guide, guided_federation
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

# Not marked `netns`: without the package registry it may be skipped in CI, too
pytestmark = [pytest.mark.peer, pytest.mark.timeout(800), pytest.mark.nightly]

STOP_BOTH = "systemctl stop proconsul-gateway && systemctl stop proconsul"
HEAL_S = 90.0
MORE_SERVERS = re.compile(r" -server [st][23]=\S+|(?<=\b1) 2 3\b| s2 s3\b| t2:dc2 t3:dc2")
"""What the pages say of the second and third server of each datacenter."""


def test_the_readme_federates_two_machines_and_both_recover_from_snapshots(
    tmp_path: Path, packages: Path
) -> None:
    peers.namespaces()
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    here, there = readme.split("```sh\n")[1].partition("```")[0].split("\n\n")
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        install(machines, packages)
        first, second = machines
        for machine in machines:
            machine.types("hostname Same-Name.example.com")
        (line,) = re.findall(r"proconsul1_\S+", first.types(here, SLOW_S))
        second.types(f"{there.strip()} <<< {line}", SLOW_S)
        second.types(
            f"export CONSUL_HTTP_TOKEN={first.types('cat /etc/proconsul/tokens/management')}"
        )
        _until_whole(*machines)
        begin_again = steps_of("how-to/runbooks/lost-datacenter.md")["begin_again"]
        back_up = "proconsul kv put kept yes && proconsul snapshot save backup.snap"

        first.types(f"{back_up} && {STOP_BOTH}", SLOW_S)
        first.types("find /var/lib/proconsul -mindepth 1 -maxdepth 1 ! -name tls -exec rm -r {} +")
        first.types(begin_again, SLOW_S)
        (token,) = re.findall(r"SecretID: +(\S+)", first.types("proconsul acl bootstrap"))
        first.types(f"proconsul snapshot restore -token {token} backup.snap")
        first.types("proconsul setup -role server -role gateway", SLOW_S)
        _until_whole(*machines)

        second.types(f"{back_up} && {STOP_BOTH} && rm -r /var/lib/proconsul /etc/proconsul", SLOW_S)
        join = f"{there.strip()} -from-snapshot backup.snap <<< {_invite(first, 'dc2')}"
        refusal, _ = second.tries(join, SLOW_S)
        (remedy,) = re.findall(r"`(proconsul machines revoke [^`]*)`", refusal)
        first.tries(remedy, SLOW_S)  # it reports that the lost datacenter has not confirmed
        second.types(join, SLOW_S)
        _until_whole(*machines)
        for machine in machines:
            assert machine.types("proconsul kv get kept") == "yes"
            machine.types("proconsul tls ca rotate", SLOW_S)


def _invite(machine: Machine, options: str) -> str:
    return machine.types(f"proconsul federation invite {options} 2> /dev/null")


def _until_whole(*servers: Machine) -> None:
    for server in servers:
        until_seen(server, "proconsul federation status && echo whole", r"dc2.*whole$", HEAL_S)


def test_machines_join_without_root_or_systemd_in_any_order(tmp_path: Path, packages: Path) -> None:
    peers.namespaces()
    with some_machines(
        tmp_path, range(1, 8), only_gateways((1,), (2, 3, 4, 5), (6, 7))
    ) as machines:
        install(machines, packages)
        first, gateway, *servers, lonely, late_gateway = machines
        for machine in machines:
            machine.types(f"hostname m{machine.number}")
        first.types("install -d -o nobody /run/home && cd /run/home")
        assert "with -dir" in first.tries(f"{_as('nobody')} proconsul setup")[0]
        printed = first.types(f"{_as('nobody')} proconsul setup -dir 'my dc' -role server,gateway")
        _run_printed(first, "nobody", printed)
        first.types(printed.splitlines()[-2])
        until_seen(first, "proconsul federation invite dc2", "proconsul1_")

        line = _invite(first, "dc2")
        other = _invite(first, "dc3")
        lonely.types(f"umask 077; proconsul setup -join {other} -role server", SLOW_S)
        gateway.types("rm -r /run/systemd/system /etc/systemd")
        join = f"proconsul setup -join {line} -role gateway"
        assert "add -no-start" in gateway.tries(join)[0]
        of_agent, of_envoy = gateway.types(f"{join} -no-start").split("Run the gateway as")
        _run_printed(gateway, "proconsul", of_agent)
        gateway.types("export CONSUL_HTTP_TOKEN=$(cat /etc/proconsul/tokens/gateway)")
        _run_printed(gateway, "proconsul-gateway", of_envoy)
        for server in servers:
            server.types(f"proconsul setup -join {line} -role server > setup.log 2>&1 &")
        for server in servers:
            server.types("wait $!", SLOW_S)
        until_seen(first, "proconsul operator raft list-peers -datacenter dc2", r"( true .*){3}")
        time.sleep(
            90
        )  # People are slow, so gossip has time to suspect the server without a gateway.
        late_gateway.types(f"proconsul setup -join {other} -role gateway", SLOW_S)
        until_seen(first, "proconsul catalog nodes -datacenter dc3", "m7", HEAL_S)
        _until_whole(first)


def _as(user: str) -> str:
    return f"setpriv --reuid {user} --regid $(id -g {user}) --init-groups"


def _run_printed(machine: Machine, user: str, printed: str) -> None:
    for command in re.findall(r"^ +(/.*)$", printed, re.MULTILINE):
        machine.types(f"{_as(user)} {command} >> /run/printed.log 2>&1 &")


def test_the_federation_of_the_guide_lives_on(tmp_path: Path, packages: Path) -> None:
    with guided_federation(tmp_path, packages) as guide:
        s1, t1, u1, web1 = (guide.machines[name] for name in ("s1", "t1", "u1", "web1"))
        web1.types("while sleep 0.1; do curl -sSm 10 localhost:20000; done > calls 2>&1 &")
        s1.types("proconsul tls ca rotate", SLOW_S)
        s1.types("proconsul federation promote dc2", SLOW_S)
        for name in ("s1", "s2", "s3"):
            rule = (
                f"-s {ADDRESSES[name]} -p tcp --dport 8443 -m conntrack --ctorigdst {PUBLIC['gw2']}"
            )
            guide.machines["gw2"].types(f"iptables -I INPUT {rule} -j ACCEPT")
        _until_whole(s1, t1, u1)

        _enrol_again(guide, "s1", "dc1", "rm -r /var/lib/proconsul")
        _enrol_again(guide, "t2", "dc2", "true")

        u1.types(f"{STOP_BOTH} && rm -r /var/lib/proconsul /etc/proconsul", SLOW_S)
        t1.types("proconsul federation remove dc3", SLOW_S)
        until_seen(s1, "proconsul catalog datacenters", r"^dc1\ndc2$")
        t1.types("proconsul tls ca rotate", SLOW_S)
        guide.join("u1", "u1", guide.invite(guide.steps["invite_dc3"]))
        _until_whole(s1, t1, u1)
        guide.call_and_resolve()
        calls = web1.types("cat calls").splitlines()
        print(f"{len(calls)} calls")
        assert set(calls) == {"hello from dc2"}


def _enrol_again(guide: Guide, name: str, datacenter: str, damage: str) -> None:
    t1 = guide.machines["t1"]
    where = f"-datacenter {datacenter}"
    guide.machines[name].types(f"systemctl stop proconsul && {damage}", SLOW_S)
    url = f"localhost:8500/v1/health/node/{name}?dc={datacenter}"
    health = f"curl -fs -H X-Consul-Token:$CONSUL_HTTP_TOKEN {url}"
    until_seen(t1, health, r"critical|^\[\]$", HEAL_S)
    guide.join(name, "join", _invite(t1, f"{datacenter} -role server"))
    until_seen(t1, f"proconsul operator raft list-peers {where}", r"( true .*){3}", HEAL_S)


def test_a_second_datacenter_joins_with_copied_files(tmp_path: Path, packages: Path) -> None:
    """Of the three servers in each datacenter only the first is started."""
    peers.namespaces()
    steps = {
        name: MORE_SERVERS.sub("", text)
        for name, text in steps_of("how-to/certificates.md").items()
    }
    with some_machines(tmp_path, (1, 5, 6, 9), only_gateways((1, 5), (6, 9))) as machines:
        s1, gw1, t1, gw2 = machines
        install(machines, packages)
        for machine in machines:
            machine.types(steps["user"])
        for step in (
            "setup",
            "start",
            "tokens",
            "files",
            "more_tokens",
            "settings",
            "gateways",
            "copy",
        ):
            s1.types(steps[step], SLOW_S)
        gw1.types(steps["gateway"])
        s1.types(steps["second"])
        t1.types(steps["start"])
        until_seen(s1, "proconsul members -wan", r"\bt1\.dc2 .*alive")
        gw2.types(steps["gateway"])
        t1.types(f"export CONSUL_HTTP_TOKEN={s1.types('echo $CONSUL_HTTP_TOKEN')}")
        both_alive = r"s1\.dc1 .*alive.*t1\.dc2 .*alive.*\bgw2\b"
        for machine in (s1, t1):
            until_seen(machine, steps["status"], both_alive)
            until_seen(machine, "proconsul federation status && echo whole", "whole")
