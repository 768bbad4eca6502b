"""The definition, the files and the first TLS connection of `services add -external`."""

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import replace
from pathlib import Path

import pytest

from proconsul.host.drain.envoy import of_members, parse_load
from proconsul.host.services import definition, external
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.util.command_errors import CommandError
from tests.support.certs import CertificateFiles, TestAuthority


@contextmanager
def tls_server(files: CertificateFiles) -> Iterator[int]:
    """Yields the port of a server that demands a client certificate."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files.ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(files.certificate, files.key)

    def serve() -> None:
        for _ in ("TCP", "TLS"):
            with (
                suppress(OSError),
                listener.accept()[0] as plain,
                context.wrap_socket(plain, server_side=True) as connection,
            ):
                connection.sendall(b"hello")
                connection.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        thread.join()


def test_a_failing_tls_connection_is_refused_with_its_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.agent.checks.network.TLS_ALERT_S", 60)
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
        external.check_tls(replace(right, port=port))
    for served, target, message in (
        (files, replace(right, server_name=""), "-tls-server-name"),
        (files, replace(right, ca_file=TestAuthority(tmp_path, "other").ca_file), "-tls-ca-file"),
        (files, replace(right, cert_file="", key_file=""), "-tls-cert-file"),
        (authority.issue("db", ["db.test"], expired=True), right, "expired"),
    ):
        with tls_server(served) as port, pytest.raises(CommandError, match=message):
            external.check_tls(replace(target, port=port))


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
