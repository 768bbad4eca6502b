"""`setup` and `setup -join` refuse without leaving anything, finish when repeated, and keep existing data."""

import asyncio
import errno
import ipaddress
import os
import shutil
import socket
from collections.abc import Iterator
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.config.load import load_config
from proconsul.config.sockaddr import Interface
from proconsul.config.sockaddr_functions import expand
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment.client import enrol
from proconsul.host import system as host
from proconsul.host.credentials import read_identity
from proconsul.host.setup import enrolment
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError
from tests.support.enrolment_support import ROOT, Cluster, started_primary
from tests.support.waiting import until

ADDRESS = f"127.251.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
LINE = InvitationLine("secret", (), "dc2", "consul", ("server", "gateway"), "dc1", (), ()).encode()
CONFIG = Path("here/config")
DATA = Path("here/data")
type Output = pytest.CaptureFixture[str]

cluster = pytest.fixture(started_primary, name="cluster")


@pytest.fixture(autouse=True)
def _with_ports_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    CONFIG.mkdir(parents=True)
    (CONFIG / "local.hcl").write_text(f'client_addr = "{ADDRESS}"\n')


def set_up(*options: str) -> int:
    defaults = {"-dir": "here", "-node": "new", "-address": ADDRESS}
    own = (f"{flag}={value}" for flag, value in defaults.items() if flag not in options)
    return main(["setup", *own, *options])


async def join(line: InvitationLine, *options: str) -> int:
    return await asyncio.to_thread(set_up, "-join", line.encode(), *options)


def written() -> dict[Path, bytes]:
    paths = Path("here").rglob("*")
    return {
        path: path.read_bytes() for path in paths if path.is_file() and path.name != "local.hcl"
    }


def failing_writes(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """In each round, one more file can be written before the disk is full."""
    write = atomic_file.write
    left = 0

    def write_or_fail(path: Path, *rest: Any) -> None:
        nonlocal left
        if Path("here").absolute() in path.parents and (left := left - 1) < 0:
            raise OSError(errno.ENOSPC, "No space left on device", path)
        write(path, *rest)

    monkeypatch.setattr(atomic_file, "write", write_or_fail)
    for left in range(20):
        yield left
    pytest.fail("the command never succeeded")


def test_an_interrupted_first_server_is_finished_and_then_left_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert next(count for count in failing_writes(monkeypatch) if set_up() == 0) > 5
    config, warnings = load_config(["-config-dir", str(CONFIG)])
    assert not warnings
    assert (config.bootstrap, config.bootstrap_expect) == (False, 0)
    assert config.acl.tokens.master == (CONFIG / "tokens/management").read_text().strip()
    before = written()
    assert {path.name for path in before if path.stat().st_mode & 0o077} == {"ca.pem"}
    assert set_up() == 0
    assert written() == before


def test_a_first_server_that_lost_its_data_does_not_start_another_federation(
    capsys: Output,
) -> None:
    assert set_up() == 0
    shutil.rmtree(DATA)
    assert set_up() == 1
    assert "with -join and a new invitation" in capsys.readouterr().err
    assert not DATA.exists()


@pytest.mark.parametrize("options", [["-datacenter", "dc2"], ["-node", "other"]])
def test_other_options_do_not_replace_an_agent(options: list[str], capsys: Output) -> None:
    assert set_up() == 0
    before = written()
    assert set_up(*options) == 1
    assert "other options: -datacenter dc1 -node new -role server" in capsys.readouterr().err
    assert written() == before


def test_an_invitation_on_the_wrong_machine_names_both_datacenters(capsys: Output) -> None:
    assert set_up() == 0
    before = written()
    assert set_up("-join", LINE, "-role", "server") == 1
    assert "The invitation is for dc2, but this is new in dc1. Paste it" in capsys.readouterr().err
    assert written() == before


def test_a_repeated_run_keeps_what_was_declined_and_loses_no_edit(capsys: Output) -> None:
    def has_snapshots() -> bool:
        return load_config(["-config-dir", str(CONFIG)]).config.snapshot_agent.enabled

    assert (set_up(), has_snapshots()) == (0, True)
    assert (set_up("-snapshots=false"), main(["setup", "-dir", "here"]), has_snapshots()) == (
        0,
        0,
        False,
    )
    with (CONFIG / "agent.hcl").open("a") as file:
        file.write('log_level = "debug"\ndns_config { node_ttl = "1m" }\n')
    before = written()
    assert (set_up(), set_up("-snapshots")) == (0, 1)
    assert "Your changes of dns_config.node_ttl, log_level" in capsys.readouterr().err
    assert written() == before


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ("eth0=10.0.0.99 eth0=10.0.0.1", "10.0.0.1"),
        ("ens3=10.0.0.1", "10.0.0.1"),
        ("eth01=172.17.0.1 eth0=fd00::1 eth0=169.254.0.1 eth0=10.0.0.11", "10.0.0.11"),
        ("docker0=172.17.0.1", ""),
    ],
)
def test_the_address_is_kept_or_follows_its_interface(later: str, expected: str) -> None:
    def interfaces(text: str) -> list[Interface]:
        pairs = (word.split("=") for word in text.split())
        return [Interface(name, ipaddress.ip_address(address), True, 24) for name, address in pairs]

    template = host.following_template("10.0.0.1", interfaces("eth0=10.0.0.1"))
    assert expand(template, partial(interfaces, later)) == expected


@pytest.mark.parametrize("path", [CONFIG / "agent.hcl", DATA / "raft", DATA / "node-id"])
def test_an_agent_of_other_origin_is_not_touched(path: Path, capsys: Output) -> None:
    path.parent.mkdir(exist_ok=True)
    path.touch()
    assert set_up() == 1
    assert "set up in another way" in capsys.readouterr().err
    assert written() == {path: b""}


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        (["-join", ""], "-join is empty"),
        (["-join", LINE[:-3]], "damaged or incomplete"),
        (["-join", f"@{LINE}"], "damaged or incomplete"),
        (["-join", LINE[:12], LINE[12:]], "as one word after -join"),
        ([LINE], "as one word after -join"),
        (["-role", LINE], "as one word after -join"),
        (["-join", "@missing"], "open missing: no such file"),
        (["-join", LINE], "-role: server or gateway"),
        (["-join", LINE, "-datacenter", "dc3"], "The invitation is for dc2"),
        (["-role", "gateway"], "must have -role server"),
        (["-role", "leader"], "one of server, gateway, edge, ssh, client"),
        (["-role", "server,client"], "Leave -role client out"),
        (["-node", "a.b"], "cannot be the name of a node"),
        (["-address", "203.0.113.77"], "not an address of this machine"),
        (["-address", "0.0.0.0"], "not an address of this machine"),
        (["-address", "{{ Nonsense }}"], "-address"),
        (["-wan-address", "192.0.2.1"], "Only a gateway"),
        (["-role", "server,gateway", "-wan-address", "0.0.0.0"], "must name a machine"),
        (["-role", "server,gateway", "-wan-address", "http://a.example"], "takes no URL"),
        (["-role", "server,gateway", "-wan-address", "a.example:1:2"], "must name a machine"),
        (["-server", "a=10.0.0.1"], "writes files for others"),
        (["-force"], "no effect on a first server"),
    ],
)
def test_wrong_options_write_nothing_and_reveal_no_invitation(
    options: list[str], complaint: str, capsys: Output
) -> None:
    assert set_up(*options) == 1
    message = capsys.readouterr().err
    assert complaint in message
    assert LINE[12:30] not in message
    assert not written()


def test_a_busy_port_is_noticed_first(capsys: Output) -> None:
    with socket.create_server((ADDRESS, 8500)):
        assert set_up() == 1
    assert f"{ADDRESS}:8500: address already in use" in capsys.readouterr().err
    assert not written()


def test_the_default_address_is_never_a_guess() -> None:
    def interface(address: str, *, routed: bool = False) -> Interface:
        return Interface("any", ipaddress.ip_address(address), up=True, has_default_route=routed)

    loopback = interface("127.0.0.1")
    bridge = interface("172.17.0.1")
    assert (
        host.default_address([loopback, bridge, interface("10.0.0.1", routed=True)]) == "10.0.0.1"
    )
    for table in (
        [loopback],
        [bridge, interface("10.0.0.1")],
        [bridge, interface("8.8.4.4", routed=True)],
    ):
        with pytest.raises(CommandError, match="with -address"):
            host.default_address(table)


@pytest.mark.ci
async def test_an_interrupted_join_is_finished_with_the_same_use(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.add_gateway()
    atomic_file.write(Path("line"), (await cluster.invite("dc2", "server", uses=1)).encode() + "\n")
    for _ in failing_writes(monkeypatch):
        if await asyncio.to_thread(set_up, "-join", "@line") == 0:
            break
    config = load_config(["-config-dir", str(CONFIG)]).config
    assert cluster.has_token(config.acl.tokens.replication)
    assert (config.datacenter, config.bootstrap) == ("dc2", False)
    assert DATA / "bootstrap-once" in written()
    assert CONFIG / "join-key.pem" not in written()


@pytest.mark.ci
async def test_an_interrupted_change_of_roles_is_finished_with_the_same_use_and_key(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.host.setup.preconditions.find_envoy", str)
    assert await join(await cluster.invite("dc1", "client")) == 0
    _, key = read_identity(DATA)
    line = await cluster.invite("dc1", "gateway", uses=1)
    for count in failing_writes(monkeypatch):
        if await join(line) == 0:
            assert count > 3
            break
    assert cluster.has_token((CONFIG / "tokens/gateway").read_text().strip())
    assert read_identity(DATA)[1] == key


async def test_a_refused_or_unreachable_join_leaves_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    line = await cluster.invite("dc1", "client")
    assert await join(await cluster.invite("dc1", "client", ttl_ns=1)) == 1
    assert "expired" in capsys.readouterr().err
    assert await join(line, "-role", "server") == 1
    astray = replace(line, servers=((ADDRESS, 1),))
    with monkeypatch.context() as patch:
        patch.setattr(enrolment, "enrol", partial(enrol, timeout_s=0.1))
        assert await join(astray) == 1
    assert "-via" in capsys.readouterr().err
    assert not written()
    assert await join(astray, "-via", "{}:{}".format(*line.servers[0])) == 0


async def test_a_server_of_another_federation_does_not_join_with_its_state(
    cluster: Cluster, capsys: Output
) -> None:
    assert set_up() == 0
    (DATA / "raft").mkdir()
    line = await cluster.invite("dc1", "server")
    assert await join(line) == 1
    assert "the state of another cluster" in capsys.readouterr().err
    (DATA / "raft").rmdir()
    assert await join(line) == 0
    assert not {"bootstrap-once", "first-ca.json", "first-start.hcl"} & {
        path.name for path in written()
    }


async def test_a_revoked_management_token_does_not_return_in_the_next_term(
    cluster: Cluster,
) -> None:
    server = cluster.first
    token = server.store.acl.token_by_secret(ROOT).value
    assert token
    await server.context.apply(
        MessageType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest([token.accessor_id])
    )
    server.leadership.restart()
    await until(lambda: server.ready_for_consistent_reads)
    assert not cluster.has_token(ROOT)


def test_a_directory_that_others_can_write_gets_no_secrets(capsys: Output) -> None:
    CONFIG.chmod(0o777)
    assert set_up() == 1
    assert "Another user can change" in capsys.readouterr().err
    assert not written()
