"""Encrypted snapshots of a real agent, with the keys and files of the `age` command."""

import gzip
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from tests.interop.acl_support import MASTER, acl_ready, acls, call_json
from tests.interop.agent_support import OURS, Agents
from tests.interop.snapshots_support import next_good, reload, snapshot

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def run(*command: str | Path, data: bytes = b"") -> bytes:
    return subprocess.run(command, input=data, stdout=subprocess.PIPE, check=True).stdout


def test_age_reads_our_snapshots_and_we_restore_its_files(tmp_path: Path) -> None:
    if not shutil.which("age"):
        pytest.skip("age is not installed: run make peers")
    run("age-keygen", "-o", native := tmp_path / "age.key")
    pair = Ed25519PrivateKey.generate()
    ssh = tmp_path / "ssh.key"
    ssh.write_bytes(pair.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
    public = {
        native: run("age-keygen", "-y", native).decode().strip(),
        ssh: pair.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode(),
    }
    with closing(Agents(tmp_path)) as agents:
        server = acl_ready(agents.server(OURS, "s1", **acls(agent=MASTER)))
        accessor = call_json(server, "PUT", "/v1/acl/token", {"Description": "a"})["AccessorID"]
        reload(server, snapshot={"encrypt_to": list(public.values())})
        scheduled = next_good(server)["Location"]
        saved = tmp_path / "saved.snap.age"
        snapshot(server, "save", *(f"-encrypt-to={key}" for key in public.values()), str(saved))
        for key, file, options in ((native, scheduled, []), (ssh, saved, ["--armor"])):
            archive = run("age", "--decrypt", "-i", key, file)
            assert MASTER.encode() in gzip.decompress(archive)
            theirs = tmp_path / "theirs.age"
            theirs.write_bytes(run("age", *options, "-r", public[key], data=archive))
            call_json(server, "DELETE", f"/v1/acl/token/{accessor}")
            assert accessor in snapshot(
                server, "restore", "-access=restore", f"-decrypt-with={key}", str(theirs)
            )
