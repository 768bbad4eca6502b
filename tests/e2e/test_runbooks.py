"""Causes the failure of each runbook, types its commands word for word, and verifies again after a reboot."""

import json
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from tests.e2e.bare_machines import SLOW_S, install, packages, power_off, reboot, steps_of
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

HEAL_S = 120.0
LOG = "cat /run/proconsul.log"
THREE_VOTERS = r"( true .*){3}"
AUDIT = 'audit { enabled = true, sink "file" { path = "/var/log/proconsul/audit.json" } }'
CURL = "curl -sS -H X-Consul-Token:$CONSUL_HTTP_TOKEN localhost:8500"


@pytest.fixture
def machines(tmp_path: Path, packages: Path) -> Iterator[list[Machine]]:
    """Five machines, `s1` to `s5`, with the package installed."""
    peers.namespaces()
    with some_machines(tmp_path, range(1, 6)) as found:
        install(found, packages)
        for machine in found:
            machine.types(f"hostname s{machine.number}")
        yield found


def _set_up(first: Machine, options: str = "") -> None:
    first.types(f"proconsul setup {options}", SLOW_S)
    first.types("export CONSUL_HTTP_TOKEN=$(cat /etc/proconsul/tokens/management)")
    first.types("proconsul kv put kept yes")


def _share_token(source: Machine, target: Machine) -> None:
    target.types(f"export CONSUL_HTTP_TOKEN={source.types('echo $CONSUL_HTTP_TOKEN')}")


def _enrol(inviter: Machine, steps: dict[str, str], *joiners: Machine) -> None:
    (line,) = re.findall(r"proconsul1_\S+", inviter.types(steps["invite"]))
    for machine in joiners:
        machine.types(f"{steps['join'].strip()} <<< {line}", SLOW_S)
        _share_token(inviter, machine)


def _three_servers(first: Machine, *others: Machine) -> None:
    _set_up(first)
    _enrol(first, steps_of("how-to/runbooks/lost-quorum.md"), *others)
    until_seen(first, "proconsul operator raft list-peers", THREE_VOTERS, HEAL_S)


def _until_succeeds(machine: Machine, block: str) -> str:
    return until_seen(machine, f"{block}\necho status $?", "status 0$", HEAL_S)


def _verify_after_reboot(steps: dict[str, str], *machines: Machine) -> None:
    reboot(*machines)
    for machine in machines:
        _until_succeeds(machine, steps["verify"])


def test_lost_quorum(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/lost-quorum.md")
    s1, s2, s3, *replacements = machines
    _three_servers(s1, s2, s3)
    power_off(s1)
    power_off(s3)
    until_seen(s2, "proconsul kv put a b", "No cluster leader")
    until_seen(s2, steps["diagnose"], "s2 +intact.*(no response.*){2}Nothing was changed\\.$")
    assert s2.types("proconsul kv get -stale kept") == "yes"
    assert s2.types("dig @127.0.0.1 -p 8600 +short s2.node.consul") == s2.address

    s2.types(steps["recover"], SLOW_S)
    until_seen(s2, LOG, "deleted peers.json file after successful recovery")
    s2.types("systemctl stop proconsul", SLOW_S)
    assert "has a leader" in s2.types("proconsul operator raft recover -force", SLOW_S)
    until_seen(s2, "proconsul kv get kept", "^yes$")
    _enrol(s2, steps, *replacements)
    assert "s1" not in until_seen(s2, steps["verify"], f"{THREE_VOTERS}Deleted", HEAL_S)
    _verify_after_reboot(steps, s2, *replacements)


def test_lost_primary(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/lost-primary.md")
    roles = "-role server -role gateway"
    primary, secondary, *_ = machines
    _set_up(primary, roles)
    join = {"invite": "proconsul federation invite dc2", "join": f"proconsul setup -join - {roles}"}
    _enrol(primary, join, secondary)
    _until_succeeds(secondary, steps["diagnose"])

    lost = steps_of("how-to/runbooks/lost-datacenter.md")
    primary.types("SNAPSHOT=backup.snap; proconsul snapshot save $SNAPSHOT")
    primary.types("systemctl stop proconsul && rm -r /var/lib/proconsul/raft", SLOW_S)
    primary.types(lost["begin_again"], SLOW_S)
    until_seen(secondary, steps["diagnose"], "dc1 has lost its state", HEAL_S)
    primary.types(lost["restore"])
    for machine in (primary, secondary):
        _until_succeeds(machine, steps["verify"])
    _until_succeeds(secondary, steps["finish"])
    assert primary.types("proconsul kv get kept") == "yes"

    _verify_after_reboot(steps, primary, secondary)
    power_off(primary)
    assert secondary.tries(steps["diagnose"])[1] == 1
    assert secondary.tries("proconsul intention create a b")[1] == 1
    secondary.types("proconsul kv put local works")
    for step in ("dry_run", "promote", "remove"):
        secondary.types(steps[step], SLOW_S)
    _until_succeeds(secondary, steps["verify"])
    secondary.types(steps["finish"])
    _verify_after_reboot(steps, secondary)


def test_lost_datacenter(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/lost-datacenter.md")
    roles = "-role server -role gateway"
    s1, s2, s3, secondary, new = machines
    _set_up(s1, roles)
    _enrol(s1, steps_of("how-to/runbooks/lost-quorum.md"), s2, s3)
    join = {"invite": "proconsul federation invite dc2", "join": f"proconsul setup -join - {roles}"}
    _enrol(s1, join, secondary)
    _until_succeeds(secondary, steps["verify"])
    s1.types("proconsul snapshot save /mnt/machines/last.snap")
    _share_token(s1, new)

    for first in (s1, new):
        for server in (s1, s2, s3):
            server.types(f"{steps['stop']}rm -r /var/lib/proconsul/raft", SLOW_S)
        first.types(
            f"SNAPSHOT=/mnt/machines/last.snap\n{steps['rebuild'].strip()} -access=restore", SLOW_S
        )
        for server in (s2, s3):
            server.types(steps["start"])
        until_seen(first, "proconsul operator raft list-peers", THREE_VOTERS, HEAL_S)
        for server in (first, secondary):
            _until_succeeds(server, steps["verify"])
        assert s3.types("proconsul kv get kept") == "yes"
        _verify_after_reboot(steps, first, s2, s3, secondary)


def test_full_disk_and_damaged_data(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/full-disk.md")
    s1, s2, s3, *_ = machines
    s1.types("mount -t tmpfs -o size=48m,mode=700 none /var/lib/proconsul")
    _three_servers(s1, s2, s3)
    s1.tries("cat /dev/zero > /var/lib/proconsul/filler")
    write = f"head -c 500000 /dev/urandom | {CURL}/v1/kv/large -X PUT --data-binary @-"
    until_seen(s1, f"{write}; {LOG}", "cannot be written, its disk is full")
    assert re.search(r"(?s)100%.*filler", s1.types(steps["diagnose"]))
    _until_succeeds(s2, "proconsul kv put others work")

    s1.types("rm /var/lib/proconsul/filler")
    until_seen(s1, LOG, "the disk of the raft log has space again")
    _until_succeeds(s1, steps["verify"])
    s1.types(steps["compact"], SLOW_S)
    _until_succeeds(s1, steps["verify"])
    # The small disk is in memory, so its content moves to the real one.
    s1.types(
        "systemctl stop proconsul && cp -a /var/lib/proconsul data && umount /var/lib/proconsul"
    )
    s1.types("cp -aT data /var/lib/proconsul")
    _verify_after_reboot(steps, s1, s2, s3)

    steps = steps_of("how-to/runbooks/damaged-data.md")
    s3.types("systemctl stop proconsul && rm /var/lib/proconsul/raft/data.mdb", SLOW_S)
    s3.types("systemctl start --no-block proconsul")
    until_seen(s3, LOG, "data.mdb is missing")
    s3.types(steps["refetch"], SLOW_S)
    until_seen(s3, steps["verify"], r"(Healthy: +true.*){4}", HEAL_S)
    assert s3.types("proconsul kv get -stale kept") == "yes"
    _verify_after_reboot(steps, s1, s2, s3)
    until_seen(s3, steps["verify"], r"(Healthy: +true.*){4}", HEAL_S)


def test_lost_token(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/lost-token.md")
    (first, survivor, *_) = machines
    survivor.types(f"echo '{AUDIT}' > /etc/proconsul/local.hcl")
    _set_up(first)
    _enrol(first, steps_of("how-to/runbooks/lost-quorum.md"), survivor)
    first.types("rm /etc/proconsul/tokens/management")
    assert survivor.tries(f"unset CONSUL_HTTP_TOKEN\n{steps['verify']}")[1] != 0
    (accessor,) = re.findall(r"token (\S+) in", survivor.types(steps["recover"]))
    until_seen(survivor, steps["trace"], f"recovered the management token {accessor}")
    until_seen(survivor, "cat /var/log/proconsul/audit*", f"recovered by.*{accessor}")
    _verify_after_reboot(steps, survivor)


def test_a_lost_only_server_returns_from_its_default_snapshot_or_empty(
    machines: list[Machine],
) -> None:
    steps = steps_of("how-to/runbooks/lost-datacenter.md")
    roles = "-role server -role gateway"
    primary, secondary, new, *_ = machines
    _set_up(primary, roles)
    join = {
        "invite": "proconsul federation invite dc2",
        "join": f"proconsul setup -join - {roles} -node t1",
    }
    _enrol(primary, join, secondary)
    _until_succeeds(secondary, steps["verify"])
    primary.types(f"{steps['stop']}rm -r /var/lib/proconsul/raft", SLOW_S)
    (snapshot,) = re.findall(r"/var/backups/\S+", primary.tries("proconsul status")[0])
    primary.types(f"SNAPSHOT={snapshot}\n{steps['rebuild'].strip()} -access=restore", SLOW_S)
    _until_succeeds(secondary, steps["verify"])

    power_off(secondary)
    until_seen(primary, "proconsul members -wan -status failed", "t1.dc2", HEAL_S)
    _enrol(primary, join | {"join": steps["start_empty"]}, new)
    _until_succeeds(new, steps["verify"])
    _verify_after_reboot(steps, primary, new)


def _expiring(certificate: str, issuer_key: str, in_s: float) -> str:
    """Returns the PEM certificate, signed again with another lifetime."""
    old = x509.load_pem_x509_certificate(certificate.encode())
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        old.issuer,
        old.subject,
        old.public_key(),
        old.serial_number,
        extensions=list(old.extensions),
    )
    builder = builder.not_valid_before(now - timedelta(days=1))
    builder = builder.not_valid_after(now + timedelta(seconds=in_s))
    new = builder.sign(
        serialization.load_pem_private_key(issuer_key.encode(), None), hashes.SHA256()
    )
    return new.public_bytes(serialization.Encoding.PEM).decode()


def test_an_expired_certificate_from_your_own_ca(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/expired-certificates.md")
    guide = steps_of("how-to/certificates.md")
    s1, s2, s3, *_ = machines
    for machine in (s1, s2, s3):
        machine.types(guide["user"])
    s1.types(guide["setup"])
    for machine in (s1, s2, s3):
        machine.types(guide["start"])
    s1.types(guide["tokens"], SLOW_S)
    _share_token(s1, s2)
    path = "/etc/proconsul/tls/server.pem"
    expired = _expiring(s2.types(f"cat {path}"), s1.types("cat dc1/ca-key.pem"), -60)
    s2.types(f"echo '{expired}' > {path} && systemctl restart proconsul", SLOW_S)
    until_seen(s2, LOG, "certificate has expired: use=.?agent TLS")
    until_seen(s1, steps["diagnose"], r"\bs2\b")
    assert s2.tries(steps["verify"])[1] != 0

    s1.types(guide["renew"])
    s2.types(guide["reload"])
    _until_succeeds(s2, steps["verify"])
    _verify_after_reboot(steps, s1, s2)


def test_a_refused_renewal_and_an_expired_root_of_the_mesh(machines: list[Machine]) -> None:
    steps = steps_of("how-to/runbooks/expired-certificates.md")
    server, client, *_ = machines
    _set_up(server)
    _enrol(server, steps, client)
    server.types("proconsul machines revoke s2")
    client.types("systemctl restart proconsul", SLOW_S)
    until_seen(client, LOG, "enrol the machine again")
    client.types(steps["stop"], SLOW_S)
    _enrol(server, steps, client)
    _until_succeeds(client, steps["verify"])

    server.types("proconsul tls ca create")
    key = server.types("cat consul-agent-ca-key.pem")
    root = _expiring(server.types("cat consul-agent-ca.pem"), key, 20)
    config = json.dumps({"Provider": "consul", "Config": {"PrivateKey": key, "RootCert": root}})
    server.types(f"proconsul connect ca set-config -config-file /dev/stdin <<< '{config}'")
    until_seen(server, steps["diagnose"], " expired ")
    server.types(f"{steps['rotate'].strip()} -force")
    _until_succeeds(
        client,
        f"{CURL}/v1/agent/connect/ca/leaf/web | jq -r .CertPEM > leaf.pem\n"
        f"{CURL}/v1/connect/ca/roots | jq -r '.Roots[].RootCert' > roots.pem\n"
        "openssl verify -CAfile roots.pem -untrusted leaf.pem leaf.pem",
    )
    _until_succeeds(client, steps["verify"])
    _verify_after_reboot(steps, server, client)


def test_the_security_model_is_right_about_a_gateways_machine(machines: list[Machine]) -> None:
    machine = machines[0]
    _set_up(machine, "-role server -role gateway")
    token = machine.types("cat /etc/proconsul/tokens/gateway")
    dump = machine.types(
        "curl -s --unix-socket /run/proconsul-gateway/admin.sock localhost/config_dump"
    )
    assert "x-consul-token" in dump
    assert token not in dump
    machine.types("proconsul snapshot save all.snap")
    for secret in (token, "$CONSUL_HTTP_TOKEN", "PRIVATE KEY"):
        machine.types(f'tar xzOf all.snap state.bin | grep -ac "{secret}"')

    as_envoy = "setpriv --reuid proconsul-gateway --regid proconsul-gateway --clear-groups"
    for path in (
        "/etc/proconsul/agent.hcl",
        "/etc/proconsul/secrets.hcl",
        "/etc/proconsul/tokens/management",
        "/etc/proconsul/tokens/recovery",
        "/var/lib/proconsul/tls/agent.pem",
    ):
        assert "Permission denied" in machine.tries(f"{as_envoy} cat {path}")[0]
