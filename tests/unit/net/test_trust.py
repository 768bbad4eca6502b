"""Files are read as Go reads them, also for clients whose TLS belongs to a library."""

import re
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from libcloud import security

import proconsul
from proconsul.cluster.discovery.resolver import JoinResolver
from proconsul.net import trust
from proconsul.server.scheduled_snapshots import s3
from proconsul.settings.snapshots import S3Settings
from proconsul.util.errors import ConfigError, ProconsulError
from tests.support.blocking import run_blocking
from tests.support.tls_shapes import NAME, STRICTER, Shape, is_accepted_by, write_files


def _dial(port: int) -> None:
    with (
        suppress(OSError),
        socket.create_connection(("127.0.0.1", port)) as plain,
        trust.client_context().wrap_socket(plain, server_hostname=NAME) as secure,
    ):
        secure.sendall(b"a")
        secure.recv(1)


def _s3(port: int) -> None:
    settings = S3Settings(
        s3_bucket="b", s3_endpoint=f"127.0.0.1:{port}", access_key_id="a", secret_access_key="b"
    )
    with suppress(ProconsulError):
        s3.S3Store(settings).sizes()


def _cloud(port: int) -> None:
    entry = f"provider=digitalocean tag_name=a api_token=b endpoint=https://127.0.0.1:{port}"
    with suppress(ProconsulError):
        run_blocking(JoinResolver().join_addresses([entry]))


@pytest.mark.parametrize("client", [_dial, _s3, _cloud])
@pytest.mark.parametrize(
    ("shape", "is_trusted"),
    [
        (Shape(depth=2, trusted="issuer", text="comments", bundle="damaged"), True),
        (Shape(depth=1, place="directory", text="crlf", bundle="cut"), True),
        (Shape(bundle="commented out"), False),
        (Shape(names="common name"), False),
        (Shape(depth=1, trusted="issuer", issuer="expired"), False),
    ],
)
def test_the_systems_authorities_follow_gos_rules(
    client: Callable[[int], None],
    shape: Shape,
    is_trusted: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    files = write_files(shape, tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", files.ca_file or "/dev/null")
    monkeypatch.setenv("SSL_CERT_DIR", files.ca_path or "/dev/null")
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    monkeypatch.setattr(s3, "ATTEMPTS", 1)
    monkeypatch.setattr(security, "CA_CERTS_PATH", None)
    assert is_accepted_by(shape, files, client) is is_trusted


@pytest.mark.parametrize("key", ["p256", "p521", "rsa2048", "ed25519"])
@pytest.mark.parametrize("form", ["traditional", "mislabelled", "key first"])
def test_a_key_may_have_any_encoding_and_label(key: str, form: str, tmp_path: Path) -> None:
    files = write_files(Shape(key=key, key_form=form, text="other blocks"), tmp_path)
    assert [pem.count("-BEGIN") for pem in trust.read_pair(files.cert_file, files.key_file)] == [
        1,
        1,
    ]


@pytest.mark.parametrize("leaf", STRICTER)
def test_weak_or_inconsistent_certificates_are_refused(
    leaf: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = write_files(Shape(leaf=leaf), tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", files.ca_file)
    assert not is_accepted_by(Shape(), files, _dial)


def test_an_encrypted_key_is_an_error_and_no_prompt(tmp_path: Path) -> None:
    files = write_files(Shape(key_form="encrypted"), tmp_path)
    with pytest.raises(ConfigError, match=r"key\.pem: the key is encrypted"):
        trust.read_pair(files.cert_file, files.key_file)


def test_a_damaged_file_or_a_missing_directory_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"ca_file .*ca\.pem: .*damaged"):
        trust.read_authorities(write_files(Shape(bundle="only damaged"), tmp_path).ca_file)
    with pytest.raises(ConfigError, match=r"ca_path: .*none is empty"):
        trust.read_authorities("", str(tmp_path / "none"))


def test_a_byte_order_mark_is_skipped(tmp_path: Path) -> None:
    files = write_files(Shape(), tmp_path)
    Path(files.ca_file).write_text(files.bundle, encoding="utf-8-sig")
    assert trust.read_authorities(files.ca_file) == [files.bundle]


def test_no_other_module_builds_a_trust_store() -> None:
    calls = rb"SSLContext\(|create_default_context|load_verify_locations|load_cert_chain|grpc\.ssl_"
    root = Path(proconsul.__file__).parent
    found = {
        str(path.relative_to(root)): uses
        for path in root.rglob("*.py")
        if (uses := re.findall(calls, path.read_bytes()))
    }
    # That context only tries a curve, and makes no connection.
    assert found.pop("net/curves.py") == [b"SSLContext("]
    # It replaces that function by ours, for the libraries in its process.
    assert found.pop("diagnostics/alerts/transport.py") == [b"create_default_context"]
    assert [name for name in found if not name.startswith("testing/")] == ["net/trust.py"]
