"""`setup -from-snapshot` gets hostile values from a real server's snapshot, and from a survivor."""

import asyncio
import io
import os
import shutil
from pathlib import Path
from unittest.mock import AsyncMock

import pyrage
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from proconsul.cli.main import main
from proconsul.config.load import load_config
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.recovery import GOSSIP_KEYS, GossipKeys
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.federation.membership.restore import metadata_commands
from proconsul.host import raft_log
from proconsul.host.setup import saved_state
from proconsul.host.setup.saved_state import SavedState
from proconsul.host.setup.survivors import Search, Survivor, SurvivorRoute
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.runtime import atomic_file
from proconsul.runtime.age import AgeIdentities, AgeRecipients
from proconsul.state.chunking import ChunkAssembler
from proconsul.state.fsm import Fsm
from proconsul.state.snapshot import dump
from proconsul.wire.raft import Configuration
from tests.support.age_keys import PRIVATE_KEY, PUBLIC_KEY
from tests.support.enrolment_support import GOSSIP_KEY, ROOT, Cluster, started_primary

ADDRESS = f"127.251.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
INDEX = 1000
OTHER_KEY = "age1px0x4afkr97hmk6nc7qaa0f6hxrepyq26rafd0zr9gmcynra75asg5u8ky"
ATTACK = "provider=k8s kubeconfig=/x"
SURVIVOR = ListedMachine("dc2", "t1", "key", "enrolment", ("server",))

cluster = pytest.fixture(started_primary, name="cluster")


def save(cluster: Cluster, path: Path, rows: dict[str, str]) -> None:
    """Writes the state of the cluster, with other rows of system metadata."""
    live = cluster.first.store
    forged = Fsm()
    forged.restore(dump(live.tables, live.index_rows(), ChunkAssembler()))
    for command in metadata_commands(rows, forged.store):
        forged.apply(INDEX, command)
    state = b"".join(forged.snapshot())
    meta = ArchiveMeta("id", INDEX, 1, Configuration(()), 1, len(state))
    with path.open("wb") as file:
        write_archive(file, meta, io.BytesIO(state), 0)


@pytest.mark.parametrize("source", ["snapshot", "survivor"])
async def test_no_hostile_primary_key_or_gateway_is_written(
    source: str,
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    await cluster.invite()  # the CA is in the state by then
    snapshot = tmp_path / "last.snap"
    config = tmp_path / "new/config"
    config.mkdir(parents=True)
    (config / "local.hcl").write_text(f'client_addr = "{ADDRESS}"\n')
    gateways = ((ATTACK, 443), ("gw.example", 443))
    monkeypatch.setattr(SavedState, "gateways", lambda *_, **__: gateways)

    async def rebuild(primary: str, key: str) -> str:
        record = Membership.of(Roles((Promotion(1, 1, primary, "dc1"),)))
        keys = GossipKeys((GOSSIP_KEY, key))
        rows = record.encode() | {GOSSIP_KEYS.key(): GOSSIP_KEYS.encode(keys)}
        save(cluster, snapshot, rows if source == "snapshot" else Membership.of(SURVIVOR).encode())
        survivor = Survivor(SurvivorRoute("dc2", gateways[1]), "key", record, keys)
        ask = AsyncMock(return_value=[survivor] if source == "survivor" else [])
        monkeypatch.setattr(Search, "ask", ask)
        flags = [f"-dir={config.parent}", f"-from-snapshot={snapshot}", f"-address={ADDRESS}"]
        await asyncio.to_thread(main, ["setup", "-node=new", "-force", *flags])
        return capsys.readouterr().err

    assert "invalid primary datacenter," in await rebuild(ATTACK, GOSSIP_KEY)
    assert "invalid gossip key," in await rebuild("dc2", ATTACK)
    assert {path.name for path in config.parent.rglob("*")} == {"config", "local.hcl"}
    assert not await rebuild("dc2", GOSSIP_KEY)
    assert 'primary_gateways = ["gw.example:443"]' in (config / "agent.hcl").read_text()


async def test_a_snapshot_replaces_leftovers_but_never_the_state_of_a_server(
    cluster: Cluster,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    await cluster.invite()
    snapshot = tmp_path / "last.snap"
    data = tmp_path / "new/data"
    save(cluster, snapshot, {})
    command = ["setup", "-node=new", f"-dir={data.parent}", f"-address={ADDRESS}"]
    atomic_file.write(data.parent / "config/local.hcl", f'client_addr = "{ADDRESS}"')
    assert main(command) == 0
    shutil.rmtree(data)
    synced: list[Path] = []
    monkeypatch.setattr(saved_state, "sync_directory", lambda path: synced.extend(path.iterdir()))
    for name in ("raft", "raft.new", "services"):
        (data / name).mkdir(parents=True)
        (data / name / "old").touch()
    assert await asyncio.to_thread(main, [*command, f"-from-snapshot={snapshot}"]) == 0
    assert data / "raft" in synced
    (aside,) = data.glob("raft.set-aside-*")
    assert sorted(data.rglob("old")) == [aside / "old", data / "services/old"]
    assert raft_log.has_state(data / "raft")

    (data / "raft/kept").touch()
    other = snapshot.rename(tmp_path / "other.snap")
    assert await asyncio.to_thread(main, [*command, f"-from-snapshot={snapshot}"]) == 0
    assert await asyncio.to_thread(main, [*command, "-force", f"-from-snapshot={other}"]) == 1
    assert "This server has state" in capsys.readouterr().err
    assert (data / "raft/kept").exists()


async def test_an_encrypted_snapshot_needs_its_key_which_is_not_stored(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.invite()
    snapshot = tmp_path / "last.snap.age"
    machine = tmp_path / "new"
    save(cluster, snapshot, {})
    intact = pyrage.encrypt(snapshot.read_bytes(), [pyrage.x25519.Recipient.from_str(PUBLIC_KEY)])
    atomic_file.write(machine / "config/local.hcl", f'client_addr = "{ADDRESS}"')

    async def rebuild(content: bytes, key: str) -> int:
        snapshot.write_bytes(content)
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(key.encode())))
        flags = [f"-dir={machine}", f"-from-snapshot={snapshot}", f"-address={ADDRESS}"]
        return await asyncio.to_thread(
            main, ["setup", "-node=new", "-force", "-decrypt-with=-", *flags]
        )

    monkeypatch.setattr(Search, "ask", AsyncMock(return_value=[]))
    assert await rebuild(intact, str(pyrage.x25519.Identity.generate())) == 1
    assert await rebuild(intact[:-1], PRIVATE_KEY) == 1
    assert {path.name for path in machine.rglob("*")} == {"config", "local.hcl"}
    assert await rebuild(intact, PRIVATE_KEY) == 0
    written = b"".join(path.read_bytes() for path in machine.rglob("*") if path.is_file())
    assert ROOT.encode() in written
    assert PRIVATE_KEY.encode() not in written


@pytest.mark.parametrize(
    ("saves", "own_settings", "expected"),
    [
        (True, "", (PUBLIC_KEY,)),
        (True, f'snapshot_agent {{ snapshot {{ encrypt_to = ["{OTHER_KEY}"] }} }}', (OTHER_KEY,)),
        (False, "snapshot_agent {}", (PUBLIC_KEY,)),
        (False, "", ()),
    ],
    ids=["default", "own key", "own schedule", "no schedule"],
)
async def test_a_server_from_an_encrypted_snapshot_schedules_no_plain_ones(
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    *,
    saves: bool,
    own_settings: str,
    expected: tuple[str, ...],
) -> None:
    await cluster.invite()
    snapshot = tmp_path / "last.snap.age"
    key = tmp_path / "operator.key"
    config = tmp_path / "new/config"
    save(cluster, snapshot, {})
    recipient = pyrage.x25519.Recipient.from_str(PUBLIC_KEY)
    snapshot.write_bytes(pyrage.encrypt(snapshot.read_bytes(), [recipient]))
    key.write_text(PRIVATE_KEY)
    atomic_file.write(config / "local.hcl", f'client_addr = "{ADDRESS}"\n{own_settings}')
    monkeypatch.setattr(Search, "ask", AsyncMock(return_value=[]))
    setup = ["setup", f"-dir={config.parent}", "-node=new", f"-address={ADDRESS}"]
    flags = [f"-from-snapshot={snapshot}", f"-decrypt-with={key}", f"-snapshots={saves}", "-force"]

    for command in ([*setup, *flags], setup):
        assert await asyncio.to_thread(main, command) == 0
        schedule = load_config([f"-config-dir={config}"], to_run_here=False).config.snapshot_agent
        assert schedule.encrypt_to == expected
        assert schedule.enabled == bool(expected)


def test_an_ssh_key_decrypts_the_snapshots_of_its_derived_public_key() -> None:
    for key, key_format in (
        (ed25519.Ed25519PrivateKey.generate(), serialization.PrivateFormat.OpenSSH),
        (rsa.generate_private_key(65537, 2048), serialization.PrivateFormat.TraditionalOpenSSL),
    ):
        pem = key.private_bytes(
            serialization.Encoding.PEM, key_format, serialization.NoEncryption()
        )
        identities = AgeIdentities(pem.decode())
        encrypted = io.BytesIO()
        AgeRecipients(identities.public_keys()).encrypt(io.BytesIO(b"state"), encrypted)
        assert identities.decrypt(io.BytesIO(encrypted.getvalue())) == b"state"
