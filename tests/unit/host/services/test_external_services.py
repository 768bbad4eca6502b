"""The definition, the files and the first TLS connection of `services add -external`."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from copy import replace
from pathlib import Path

import pytest

from proconsul.host.drain.envoy import of_members, parse_load
from proconsul.host.services import definition, external
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.util.command_errors import CommandError
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.fake_device import fake_device, self_signed


@contextmanager
def tls_server(files: CertificateFiles) -> Iterator[int]:
    """Yields the port of a server that demands a client certificate."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files.ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(files.certificate, files.key)

    with fake_device(tls=context) as device:
        yield device.server_port


def advice_for(served: ssl.SSLContext | None, pin: str = "") -> str:
    """Returns what `services add -tls` says about a device, without OpenSSL's error."""
    with fake_device(tls=served) as device, pytest.raises(CommandError) as refusal:
        external.check_tls(
            ExternalTarget(host="127.0.0.1", port=device.server_port, uses_tls=True, pin=pin)
        )
    return str(refusal.value).partition("\n")[2]


def test_a_failing_tls_connection_is_refused_with_its_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = TestAuthority(tmp_path)
    files = authority.issue("db", ["db.test"])
    right = ExternalTarget(
        host="127.0.0.1",
        port=0,
        uses_tls=True,
        server_name="db.test",
        ca_file=files.ca,
        cert_file=files.certificate,
        key_file=files.key,
    )
    with tls_server(files) as port:
        monkeypatch.setattr("proconsul.agent.checks.network.TLS_ALERT_S", 0)
        external.check_tls(replace(right, port=port))
    monkeypatch.setattr("proconsul.agent.checks.network.TLS_ALERT_S", 60)
    for served, target, message in (
        (files, replace(right, server_name=""), "-tls-server-name"),
        (files, replace(right, ca_file=TestAuthority(tmp_path, "other").ca_file), "-tls-ca-file"),
        (files, replace(right, cert_file="", key_file=""), "-tls-cert-file"),
        (authority.issue("db", ["db.test"], expired=True), right, "expired"),
    ):
        with tls_server(served) as port, pytest.raises(CommandError, match=message):
            external.check_tls(replace(target, port=port))


@pytest.mark.parametrize(("days_left", "defect"), [(1, "only a common name"), (-1, "has expired")])
def test_the_advice_for_a_certificate_that_no_ca_can_verify_is_a_pin_that_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, days_left: int, defect: str
) -> None:
    monkeypatch.setattr("proconsul.agent.checks.network.TLS_ALERT_S", 0)
    certificate = self_signed(tmp_path, days_left=days_left)
    advice = advice_for(certificate.context())
    assert defect in advice
    assert "-tls-ca-file" not in advice
    pin = advice.rpartition("-tls-pin ")[2]
    assert pin == certificate.pin
    with fake_device(tls=certificate.context()) as device:
        external.check_tls(
            ExternalTarget(host="127.0.0.1", port=device.server_port, uses_tls=True, pin=pin)
        )
    assert "has been replaced" in advice_for(self_signed(tmp_path).context(), pin)


def test_a_pin_refuses_a_certificate_that_the_systems_cas_accept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = TestAuthority(tmp_path).issue("hmi", ["127.0.0.1"])
    monkeypatch.setenv("SSL_CERT_FILE", files.ca)
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(files.certificate, files.key)
    assert "has been replaced" in advice_for(served, "ab" * 32)


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.* is deprecated")
@pytest.mark.parametrize(
    ("version", "ciphers", "cause"),
    [
        (ssl.TLSVersion.TLSv1, "ALL", "speaks only TLS 1.0"),
        (ssl.TLSVersion.TLSv1_1, "ALL", "speaks only TLS 1.1"),
        (ssl.TLSVersion.TLSv1_2, "ECDHE-ECDSA-AES128-SHA256", "only old ciphers"),
    ],
)
def test_a_device_with_old_tls_is_sent_the_way_by_tcp(
    tmp_path: Path, version: ssl.TLSVersion, ciphers: str, cause: str
) -> None:
    certificate = self_signed(tmp_path)
    served = certificate.context()
    served.set_ciphers(f"{ciphers}:@SECLEVEL=0")
    served.minimum_version = served.maximum_version = version
    advice = advice_for(served, certificate.pin)
    assert cause in advice
    assert "-protocol tcp -tls=false" in advice
    assert "PostgreSQL" not in advice


@pytest.mark.parametrize("host", ["db.test", "127.0.0.1", "2001:db8::7"])
@pytest.mark.parametrize("uses_tls", [False, True])
@pytest.mark.parametrize("check_path", ["", "/health"])
def test_a_definition_is_read_back_and_leads_no_older_agent_to_a_tls_port(
    host: str, uses_tls: bool, check_path: str
) -> None:
    target = ExternalTarget(host=host, port=443, uses_tls=uses_tls)
    service = definition.Definition("db", "db", 443, check_path, (), address=host, external=target)
    document = service.document()
    assert definition.parse(definition.encode(document)) == service
    proxy = document["service"]["connect"]["sidecar_service"]["proxy"]
    assert (proxy["local_service_address"] == host) != uses_tls


@pytest.mark.parametrize("interval", ["", "5m0s"])
def test_the_check_and_the_shared_envoy_are_read_back(interval: str) -> None:
    target = ExternalTarget(host="plc.test", port=502)
    service = definition.Definition("plc", "plc", 502, "", (), address="plc.test", external=target)
    service = replace(service, check_interval=interval, shared_envoy="digest")
    document = service.document()
    assert definition.parse(definition.encode(document)) == service
    assert document["service"].get("check", {}).get("interval", "") == interval


def test_a_drain_counts_only_the_calls_of_its_member() -> None:
    statistics = (
        "cluster.local_agent.upstream_rq_active: 1\n"
        "cluster.local_app@plc-sidecar-proxy.upstream_rq_active: 2\n"
        "cluster.local_app@plc2-sidecar-proxy.upstream_rq_active: 4\n"
    )
    for members, calls in ((["plc-sidecar-proxy"], 2), (["idle-sidecar-proxy"], 0), ([], 6)):
        assert parse_load(of_members(statistics, members), is_sidecar=True).calls == calls


def test_only_the_unused_copies_of_one_instance_are_deleted(tmp_path: Path) -> None:
    def store(service_id: str) -> ExternalTarget:
        given = ExternalTarget(
            host="db",
            port=1,
            uses_tls=True,
            ca_file=TestAuthority(tmp_path, f"ca{len(list(tmp_path.iterdir()))}").ca_file,
        )
        stored = external.with_copies(tmp_path, service_id, given)
        external.write_copies(stored.files, 0o600)
        return stored.target

    _, renewed, other = map(store, ("db", "db", "db-2"))
    own = tmp_path / "external/db.mine.pem"
    own.touch()
    external.delete_unused_copies(tmp_path, "db", renewed)
    assert set(map(str, own.parent.iterdir())) == {renewed.ca_file, other.ca_file, str(own)}
