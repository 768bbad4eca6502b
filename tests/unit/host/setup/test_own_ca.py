"""`setup` writes agents that start, keeps what is there, and lets nobody else read secrets."""

import shutil
import subprocess
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.config.load import load_config
from proconsul.host.texts import units

THREE = ["-server", "s1=10.0.0.1", "-server", "s2=10.0.0.2", "-server", "s3=10.0.0.3"]
type Output = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def _in_a_directory_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def contents() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def test_three_servers_with_tls_acls_and_gossip_encryption() -> None:
    assert main(["setup", *THREE, "-client", "web1=10.0.0.9"]) == 0
    keys = set()
    for name in ("s1", "s2", "s3", "web1"):
        settings = load_config(["-config-dir", f"dc1/{name}"], to_run_here=False).config
        assert settings.node_name == name
        assert settings.server == (name != "web1")
        assert settings.bootstrap_expect == (3 if settings.server else 0)
        assert settings.acl.enabled
        assert settings.acl.default_policy == "deny"
        assert settings.acl.tokens.agent == Path(f"dc1/{name}.token").read_text().strip()
        assert settings.tls.verify_incoming
        assert settings.tls.verify_outgoing
        assert settings.tls.verify_server_hostname
        assert settings.federates_through_gateways == settings.server
        assert settings.acl.tokens.dns == Path("dc1/agents.dns.token").read_text().strip()
        keys.add(settings.encrypt.key)
    assert len(keys) == 1


def test_secrets_are_readable_by_their_owner_alone() -> None:
    assert main(["setup", *THREE]) == 0
    secret = {p for p in Path().rglob("*") if p.is_file() and p.stat().st_mode & 0o077 == 0}
    assert {path.name for path in secret} == {
        "ca-key.pem", "gossip.key", "s1.token", "s2.token", "s3.token", "secrets.hcl", "server-key.pem",
        "agents.dns.token", "s1.recovery.token", "s2.recovery.token", "s3.recovery.token",
    }  # fmt: skip
    key = Path("dc1/gossip.key").read_text().strip()
    tokens = {Path(f"dc1/s{n}.token").read_text().strip() for n in (1, 2, 3)}
    for path, data in contents().items():
        if path not in secret:
            assert not any(word.encode() in data for word in (key, *tokens, "PRIVATE KEY")), path


@pytest.mark.parametrize("name", ["gossip.key", "s1.token"])
def test_an_empty_secret_is_refused(name: str, capsys: Output) -> None:
    """An empty gossip key means that gossip is not encrypted."""
    Path("dc1").mkdir()
    Path("dc1", name).touch()
    assert main(["setup", *THREE]) == 1
    assert f"dc1/{name} is empty: restore it, or delete it" in capsys.readouterr().err


def test_a_second_run_changes_nothing_and_a_further_machine_is_added(capsys: Output) -> None:
    assert main(["setup", *THREE]) == 0
    before = contents()
    assert main(["setup", *THREE]) == 0
    assert contents() == before
    # The CA's key may be kept elsewhere as long as nothing has to be signed
    Path("dc1/ca-key.pem").rename("kept")
    assert main(["setup", *THREE]) == 0
    assert main(["setup", *THREE, "-client", "web1=10.0.0.9"]) == 1
    assert "dc1/ca-key.pem is needed to create the certificate of web1" in capsys.readouterr().err
    Path("kept").rename("dc1/ca-key.pem")
    assert main(["setup", *THREE, "-client", "web1=10.0.0.9"]) == 0
    after = contents()
    assert {path: after[path] for path in before} == before
    assert Path("dc1/web1/tls/client.pem") in after


def test_an_edited_file_stays_unless_force_is_given(capsys: Output) -> None:
    assert main(["setup", *THREE]) == 0
    before = contents()
    settings = Path("dc1/s1/agent.hcl")
    settings.write_text('node_name = "mine"\n')
    capsys.readouterr()
    assert main(["setup", *THREE]) == 0
    assert f"Kept {settings}, which differs" in capsys.readouterr().out
    assert settings.read_text() == 'node_name = "mine"\n'
    assert main(["setup", *THREE, "-force"]) == 0
    assert contents() == before


def test_without_servers_this_machine_is_the_only_server() -> None:
    assert main(["setup", "-output", "dc1"]) == 0
    (directory,) = (path for path in Path("dc1").iterdir() if path.is_dir())
    settings = load_config(["-config-dir", str(directory)], to_run_here=False).config
    assert settings.bootstrap


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        (["-server", "s1"], "lacks an IP address, as in s1=10.0.0.1"),
        (["-server", "s.1=10.0.0.1"], "letters, digits and - only"),
        (["-server", "a=10.0.0.1", "-server", "a=10.0.0.2"], "Two machines have the name a"),
        (["-client", "web1=10.0.0.9"], "needs the servers, too"),
        (["-datacenter", "DC 1"], "lower-case letters"),
        (["s1=10.0.0.1"], "Unexpected arguments: s1=10.0.0.1"),
    ],
)
def test_wrong_options_write_nothing(options: list[str], complaint: str, capsys: Output) -> None:
    assert main(["setup", *options]) == 1
    assert complaint in capsys.readouterr().err
    assert not contents()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
@pytest.mark.parametrize("name", ["proconsul", "proconsul-gateway"])
def test_systemd_accepts_the_unit_and_finds_it_hardened(name: str) -> None:
    assert main(["setup", "-output", "dc1"]) == 0
    Path("dc1/proconsul-gateway.service").write_text(units("/bin/true")["proconsul-gateway"])
    (unit,) = Path().rglob(f"{name}.service")
    # Of the unit alone: other units of the machine are not our business
    checked = subprocess.run(
        ["systemd-analyze", "verify", "--recursive-errors=no", str(unit)],
        capture_output=True, text=True, check=False, timeout=60,
    )  # fmt: skip
    assert (checked.returncode, unit.name in checked.stderr) == (0, False), checked.stderr
    subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--threshold=25", str(unit)],
        check=True, capture_output=True, timeout=60,
    )  # fmt: skip
