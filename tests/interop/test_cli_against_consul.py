"""The command line against a real Consul agent: same output, same status as Consul's own."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from cryptography import x509

from tests.interop.agent_support import THEIRS, Agents, synced

pytestmark = [pytest.mark.peer, pytest.mark.ci]

_ROOT = Path(__file__).resolve().parents[2]
_CONSUL = Path(
    os.environ.get("PROCONSUL_CONSUL_BIN", _ROOT / ".peers" / "root" / "usr" / "bin" / "consul")
)


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The HTTP address of an agent that this test started, and nobody else's."""
    if not _CONSUL.exists():
        pytest.skip(f"no Consul at {_CONSUL}: set PROCONSUL_CONSUL_BIN")
    with closing(Agents(tmp_path_factory.mktemp("consul"))) as agents:
        server = agents.make(THEIRS, "vm")
        del server.config["data_dir"]
        yield f"{synced(server.start('-dev')).address}:8500"


def _run(command: list[str], address: str) -> tuple[int, bytes, bytes]:
    env = {k: v for k, v in os.environ.items() if not k.startswith(("CONSUL_", "PROCONSUL"))}
    env["CONSUL_HTTP_ADDR"] = address
    done = subprocess.run(command, env=env, capture_output=True, timeout=60, check=False)
    return done.returncode, done.stdout, done.stderr


def _both(args: list[str], address: str) -> tuple[tuple[int, bytes, bytes], ...]:
    ours = [sys.executable, "-m", "proconsul.cli.main", *args]
    return _run(ours, address), _run([str(_CONSUL), *args], address)


SETUP = [
    ["kv", "put", "dir/one", "1"],
    ["kv", "put", "-flags=3", "dir/d e?x", "two"],
    ["kv", "put", "dir/sub/three", "@pyproject.toml"],
    ["kv", "put", "empty"],
    ["services", "register", "-name", "web", "-port", "80", "-tag", "b", "-tag", "a",
     "-meta", "k=v", "-tagged-address", "lan=1.2.3.4:5"],
]  # fmt: skip

READS = [
    "members", "members -detailed", "members -wan", "members -status=failed",
    "catalog datacenters", "catalog nodes", "catalog nodes -detailed", "catalog nodes -near _agent",
    "catalog nodes -service web", "catalog nodes -service none", "catalog nodes extra",
    "catalog nodes -node-meta consul-network-segment=", "catalog services",
    "catalog services -tags", "catalog nodes -datacenter nowhere",
    "kv get dir/one", "kv get -detailed dir/one", "kv get -base64 dir/one", "kv get empty",
    "kv get none", "kv get", "kv get a b", "kv get -recurse dir", "kv get -recurse -detailed dir",
    "kv get -recurse none", "kv get -keys", "kv get -keys dir/", "kv get -keys -separator= dir",
    "kv put", "kv put a b c", "kv put -cas dir/one 5", "kv put -cas -modify-index=1 dir/one 5",
    "kv delete", "kv delete -modify-index=1 dir/one", "kv delete -cas -modify-index=1 dir/one",
    "kv delete -recurse -cas -modify-index=1 dir", "join 127.0.0.1:1", "force-leave none", "reload",
    "services register", "services deregister", "services deregister -id=none",
]  # fmt: skip


def test_same_output_and_status(agent: str) -> None:
    os.chdir(_ROOT)
    for args in SETUP:
        ours, theirs = _both(args, agent)
        assert ours == theirs, args
    for line in READS:
        ours, theirs = _both(line.split(), agent)
        if line in {"members", "members -wan"}:  # Consul 1.8 lacks this column
            ours = ours[0], re.sub(rb"Partition  |default    ", b"", ours[1]), ours[2]
        assert ours == theirs, line


def test_deleting(agent: str) -> None:
    ours = [sys.executable, "-m", "proconsul.cli.main"]
    for key in ("gone/1", "gone/2"):
        _run([*ours, "kv", "put", key, "x"], agent)
    assert _run([*ours, "kv", "delete", "-recurse", "gone"], agent) == (
        0,
        b"Success! Deleted keys with prefix: gone\n",
        b"",
    )
    assert _run([str(_CONSUL), "kv", "get", "-keys", "gone"], agent)[1] == b""


def test_the_intended_differences_from_consul_remain(agent: str, tmp_path: Path) -> None:
    """docs/reference/divergence.md has those that users notice."""
    os.chdir(_ROOT)
    output, says = (done[1].decode().splitlines() for done in _both(["version"], agent))
    assert output[0].endswith("which has the API of Consul v1.22.0")
    assert output[1:] == says[1:]

    for command in (["kv"], ["kv", "get", "-h"]):
        helps = [b"".join(done[1:]).decode() for done in _both(command, agent)]
        assert helps[0].startswith("Usage: proconsul kv")
        assert "Usage: consul kv" in helps[1]

    arguments = ["kv", "get", "-datacenter", "nowhere", "a"]
    refusals = [done[2].decode() for done in _both(arguments, agent)]
    assert refusals[0] == refusals[1].replace("500\n", "500 (No path to datacenter)\n")
    assert refusals[0] != refusals[1]

    mine, real = _both(["kv", "put", "-base64", "half", "YWJj!!"], agent)
    assert (mine[0], real[0]) == (1, 0)
    assert (
        mine[2]
        == real[2]
        == b"Error! Cannot base 64 decode data: illegal base64 data at input byte 4\n"
    )
    assert mine[1] == b""
    assert real[1] == b"Success! Data written to: half\n"

    def validated(text: str) -> tuple[tuple[int, bytes, bytes], ...]:
        (tmp_path / "a.hcl").write_text(f'data_dir = "{tmp_path}/data"\n{text}')
        return _both(["validate", str(tmp_path / "a.hcl")], agent)

    mine, real = validated('service { name = "a" } service { name = "b" }')
    assert (mine[0], real[0]) == (0, 1)
    assert b"'service' expected a map, got 'slice'" in real[2]
    mine, real = validated('telemetry { circonus_api_token = "x" }')
    assert (mine[0], real[0]) == (1, 0)
    assert b"Set telemetry.prometheus_retention_time" in mine[2]
    mine, real = validated("nope = 1")
    assert (mine[0], real[0]) == (1, 1)
    assert all(b"invalid config key nope" in done[2] for done in (mine, real))
    assert (b"Remove it" in mine[2], b"Remove it" in real[2]) == (True, False)


def test_the_made_up_authority_is_ours(tmp_path: Path) -> None:
    for command, maker in (
        ([sys.executable, "-m", "proconsul.cli.main"], "proconsul"),
        ([str(_CONSUL)], "HashiCorp Inc."),
    ):
        subprocess.run(
            [*command, "tls", "ca", "create"], cwd=tmp_path, check=True, capture_output=True
        )
        made = tmp_path / "consul-agent-ca.pem"
        subject = x509.load_pem_x509_certificate(made.read_bytes()).subject
        assert subject.get_attributes_for_oid(x509.NameOID.ORGANIZATION_NAME)[0].value == maker
        for file in tmp_path.glob("consul-agent-ca*"):
            file.unlink()
