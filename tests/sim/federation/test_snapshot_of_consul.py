"""Restores a recorded snapshot of Consul 1.16.4, with the records that later versions might add."""

from pathlib import Path

import pytest
from cryptography import x509

from proconsul.wire.msgpack import pack
from tests.current.roles_support import fixed_id
from tests.interop.acl_support import MASTER
from tests.support.kept_records import FEATURE_GATES, RECORDED_SNAPSHOT, state_in, with_records
from tests.support.simulation.by_hand import configure
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


@pytest.fixture
def server(federation: Federation) -> Machine:
    federation.token = "root"
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root"}}
    server = configure(
        federation.machine("dc1", "new", "server"), bootstrap=True, acl=acl, verify_incoming=False
    )
    federation.until(lambda: server.http("GET", "/v1/acl/token/self"))
    return server


def _file(federation: Federation, *records: bytes) -> Path:
    path = federation.directory / "consul.snap"
    path.write_bytes(with_records(RECORDED_SNAPSHOT.read_bytes(), *records))
    return path


def _assert_works(server: Machine) -> None:
    assert server.http("GET", "/v1/kv/app/colour?raw", token=fixed_id("reader")).body == b"blue"
    assert server.http("GET", "/v1/kv/private", token=fixed_id("reader")).status == 403
    check = "/v1/connect/intentions/check?source=web&destination="
    assert [server.get(check + name, MASTER)["Allowed"] for name in ("db", "admin")] == [
        True,
        False,
    ]
    path = "/v1/agent/connect/ca/leaf/web"
    leaf = server.federation.until(lambda: server.http("GET", path, token=fixed_id("web"))).json()
    (root,) = (row["RootCert"].encode() for row in server.get("/v1/connect/ca/roots")["Roots"])
    assert root in state_in(RECORDED_SNAPSHOT.read_bytes())[1]
    certificate = x509.load_pem_x509_certificate(leaf["CertPEM"].encode())
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(root))


def test_keys_tokens_and_the_ca_survive_with_feature_gates(
    federation: Federation, server: Machine
) -> None:
    server.run(f"snapshot restore {_file(federation, FEATURE_GATES)}")
    federation.token = MASTER
    _assert_works(server)
    server.restart()
    saved = federation.until(lambda: server.http("GET", "/v1/snapshot"))
    assert FEATURE_GATES in state_in(saved.body)[1]


def test_an_unknown_type_is_named_and_changes_nothing(
    federation: Federation, server: Machine
) -> None:
    server.run("kv put before 1")
    path = _file(federation, FEATURE_GATES, b"\x2e\x80")
    for flag in ("", "force"):
        result = server.try_run(f"snapshot restore {flag and '-force'} {path}")
        assert not result
        assert "type 46: a later version" in result.output
        assert b"type 46" in server.http("PUT", f"/v1/snapshot?{flag}", path.read_bytes()).body
    assert server.get("/v1/kv/?keys") == ["before"]


def test_a_forced_restore_says_what_has_lost_its_effect(
    federation: Federation, server: Machine
) -> None:
    token = {"AccessorID": fixed_id("a"), "SecretID": fixed_id("s"), "AllowedNetworks": ["::1"]}
    path = _file(federation, b"\x11" + pack(token))
    server.run("kv put before 1")
    assert "lose their effect" in server.try_run(f"snapshot restore -foreign {path}").output
    assert server.get("/v1/kv/?keys") == ["before"]
    output = server.run(f"snapshot restore -force -foreign {path}")
    assert f"token/{fixed_id('a')}: AllowedNetworks" in output


@pytest.mark.nightly
def test_a_datacenter_from_setup_takes_over_the_snapshot(federation: Federation) -> None:
    server, client = federation.add_datacenter("dc1", new="server", app="client")
    server.run(f"snapshot restore {_file(federation, FEATURE_GATES)}")
    federation.token = MASTER
    federation.until(server.status, 300)
    client.put("/v1/agent/service/register", {"Name": "later"})
    federation.until(lambda: server.get("/v1/health/service/later?passing"), 300)
    _assert_works(client)
