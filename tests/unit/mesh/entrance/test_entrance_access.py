"""Who enters by the SSH entrance, what she may ask for, and when her session ends."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, override
from unittest import mock

import asyncssh
import pytest
from asyncssh.packet import Boolean, String, UInt32

from proconsul.client import ApiCall, ApiError, ApiResponse, NoResponseError
from proconsul.domain.acl.ssh_keys import key_of_blob
from proconsul.domain.diagnosis.connections import ConnectionOutcome
from proconsul.domain.error_decoder import decode_error
from proconsul.domain.mesh.reach import Presence, ReachedService, ReachList
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.entrance.visit import Obstacle, SshTarget
from proconsul.runtime.scope import TaskScope
from tests.unit.mesh.entrance.entrance_support import (
    LOOPBACK,
    Rig,
    entrance,
    is_echoed,
    new_key,
    until,
)


@pytest.mark.parametrize(
    ("host", "callee"),
    [
        ("plc", CalledService("plc")),
        ("PLC.Factory1.", CalledService("plc", "factory1", is_pinned=True)),
        ("plc.line2.factory1", CalledService("plc.line2", "factory1", is_pinned=True)),
        ("plc.mesh.consul", CalledService("plc")),
        ("plc.factory1.mesh.consul", CalledService("plc", "factory1", is_pinned=True)),
        ("plc.service.consul", CalledService("plc")),
        ("plc.service.factory1.consul", CalledService("plc", "factory1", is_pinned=True)),
        ("plc.virtual.factory1.dc.consul", CalledService("plc", "factory1", is_pinned=True)),
        *(
            (host, None)
            for host in ("10.0.0.1", "::1", "localhost", "", "a..b", "a/b", "a\n", "\u212a")
        ),
        ("a" * 254, None),
    ],
)
def test_a_target_is_a_name_in_the_mesh(host: str, callee: CalledService | None) -> None:
    assert SshTarget.parse(host, 502) == (host[:253], 502, callee)


async def test_a_connection_has_her_identity_and_is_recorded() -> None:
    async with entrance() as rig:
        session = await rig.enter("Carl", client_keys=[new_key(), rig.keys["carl"]])
        reader, writer = await session.open_connection("plc.factory1", 502)
        (row,) = rig.recorder.rows
        writer.write(b"hello")
        writer.write_eof()
        assert await reader.read() == b"hello"
        await until(lambda: row.end)
    callee = CalledService("plc", "factory1", is_pinned=True, port=502, is_port_optional=True)
    assert rig.mesh.calls == [("contractor", callee)]
    assert row.visitor[:3] == ("carl", "contractor", rig.keys["carl"].get_fingerprint())
    assert row.end == (ConnectionOutcome.ANSWERED, 5, 5)
    assert rig.recorder.failed_logins == 0


async def test_an_unknown_name_a_wrong_key_and_an_expiry_are_refused_alike() -> None:
    async with entrance() as rig:
        rig.change("ada", expires_s=1)
        refusals = set()
        for user, owner in (("nobody", "carl"), ("carl", "ada"), ("ada", "ada")):
            with pytest.raises(asyncssh.PermissionDenied) as refusal:
                await rig.enter(user, client_keys=[rig.keys[owner]])
            refusals.add(refusal.value.reason.replace(user, "NAME"))
        await until(lambda: rig.recorder.failed_logins == 3)
    assert len(refusals) == 1
    assert not rig.recorder.rows


async def test_her_public_key_without_its_signature_admits_nobody() -> None:
    async with entrance() as rig:
        (impostor,) = asyncssh.load_keypairs([new_key()])
        impostor.public_data = rig.keys["carl"].public_data
        with pytest.raises(asyncssh.PermissionDenied):
            await rig.enter(client_keys=[impostor])


async def test_a_certificate_for_her_key_is_refused() -> None:
    async with entrance() as rig:
        key = rig.keys["carl"]
        certificate = key.generate_user_certificate(key, "carl", principals=["carl"])
        with_certificate = asyncssh.load_keypairs([(key, certificate)])[0]
        assert with_certificate.has_cert
        with pytest.raises(asyncssh.PermissionDenied):
            await rig.enter(client_keys=[with_certificate])


async def test_only_keys_are_offered_and_no_file_of_a_home_directory_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".ssh").mkdir()
    for name in ("ca-bundle.crt", "config", "authorized_keys"):
        (tmp_path / ".ssh" / name).write_text("-----BEGIN CERTIFICATE-----\ndamaged")
    monkeypatch.setenv("HOME", str(tmp_path))
    async with entrance() as rig:
        options = asyncssh.SSHClientConnectionOptions(
            config=None, known_hosts=None, x509_trusted_certs=None, client_keys=None, gss_host=None
        )
        methods = await asyncssh.get_server_auth_methods(
            *rig.address, "carl", config=None, options=options
        )
    assert list(methods) == ["publickey"]


@pytest.mark.parametrize(
    "options",
    [
        {"kex_algs": ["diffie-hellman-group14-sha1", "diffie-hellman-group18-sha512"]},
        {"encryption_algs": ["aes128-cbc", "chacha20-poly1305@openssh.com"]},
        {"encryption_algs": ["aes256-ctr"], "mac_algs": ["hmac-sha1"]},
        {"compression_algs": ["zlib", "zlib@openssh.com"]},
    ],
)
async def test_weak_and_costly_algorithms_are_refused(options: dict[str, list[str]]) -> None:
    async with entrance() as rig:
        with pytest.raises((asyncssh.KeyExchangeFailed, asyncssh.ConnectionLost, ConnectionError)):
            await rig.enter(**options)


@pytest.mark.parametrize(
    ("client", "cipher"), [("OpenSSH_9.2", "aes256-gcm@openssh.com"), ("PuTTY", "aes256-ctr")]
)
async def test_openssh_gets_the_cheaper_cipher(client: str, cipher: str) -> None:
    async with entrance() as rig:
        preferred = ["aes256-ctr", "aes256-gcm@openssh.com"]
        session = await rig.enter(client_version=client, encryption_algs=preferred)
        assert session.get_extra_info("recv_cipher") == cipher


async def test_everything_but_forwarding_to_a_name_is_refused(tmp_path: Path) -> None:
    async with entrance() as rig:
        session = await rig.enter()
        for request in (
            session.open_connection(*rig.mesh.devices["plc"]),
            session.open_connection("localhost", rig.mesh.devices["plc"][1]),
            session.open_unix_connection(str(tmp_path / "socket")),
            session.open_tun(),
            session.start_sftp_client(),
        ):
            with pytest.raises(asyncssh.ChannelOpenError):
                await request
        with pytest.raises(asyncssh.ChannelListenError):
            await session.forward_remote_port(LOOPBACK, 0, *rig.mesh.devices["plc"])
        with pytest.raises(asyncssh.ChannelListenError):
            await session.forward_remote_path(str(tmp_path / "socket"), str(tmp_path / "other"))
        channel: Any = (await session.create_process()).channel
        cookie = Boolean(False), String("MIT-MAGIC-COOKIE-1"), String("00"), UInt32(0)
        for name, *fields in ((b"x11-req", *cookie), (b"auth-agent-req@openssh.com",)):
            assert not await channel._make_request(name, *fields)
        command = await session.run(f"touch {tmp_path}/file")
        assert (command.exit_status, command.stdout, bool(command.stderr)) == (1, "", True)
    assert not rig.mesh.calls
    assert not [*tmp_path.iterdir()]
    assert [row.end for row in rig.recorder.rows] == [(ConnectionOutcome.REFUSED, 0, 0)] * 2


async def test_a_failed_dial_is_recorded_and_does_not_show_its_error() -> None:
    async with entrance() as rig:
        with pytest.raises(asyncssh.ChannelOpenError) as refusal:
            await (await rig.enter()).open_connection("payroll", 80)
    assert "secret catalog" not in refusal.value.reason
    assert rig.recorder.rows[0].end == (ConnectionOutcome.FAILED, 0, 0)


@pytest.mark.parametrize(
    ("presence", "ports", "told", "recorded"),
    [
        (
            Presence.UP,
            (80, 5900),
            "port 23 of hmi, but only: 80, 5900",
            "refused: port not allowed",
        ),
        (Presence.DOWN, (80,), "port 23 of hmi", "refused: port not allowed"),
        (Presence.UP, (), "speaks UDP", "refused: UDP"),
        (None, (), "not among the names", "refused: not allowed, or no such service"),
        (Presence.DOWN, (23,), "it is down", "failed: down"),
        (Presence.UNKNOWN, (23,), "does not respond", "failed: site does not respond"),
        (Presence.UP, (23,), "connection has failed", "failed: unreachable"),
    ],
)
async def test_the_record_has_the_cause_that_the_person_is_told(
    presence: Presence | None, ports: tuple[int, ...], told: str, recorded: str
) -> None:
    listed = (ReachedService("hmi", "hub", presence, ports, checks_port=True),) if presence else ()
    async with entrance() as rig:
        with (
            mock.patch.object(rig.context.greeter, "_tried_by", return_value=["hmi.hub"]),
            mock.patch.object(rig.context.greeter, "_reach", return_value=ReachList(listed)),
            pytest.raises(asyncssh.ChannelOpenError, match=told),
        ):
            await (await rig.enter()).open_connection("hmi", 23)
    (row,) = rig.recorder.rows
    assert row.end
    assert f"{row.end[0]}: {row.reason}" == recorded


async def test_nothing_is_dialled_that_cannot_be_recorded() -> None:
    async with entrance() as rig:
        rig.recorder.is_broken = True
        with pytest.raises(asyncssh.ChannelOpenError):
            await (await rig.enter()).open_connection("plc", 502)
    assert not rig.mesh.calls


def _remove(rig: Rig) -> None:
    del rig.people["carl"]
    rig.publish()


@pytest.mark.parametrize(
    "change",
    [
        _remove,
        lambda rig: rig.change("carl", expires_s=1),
        lambda rig: rig.change("carl", identity="admin"),
        lambda rig: rig.change("carl", keys=(key_of_blob(new_key().public_data),)),
        lambda rig: rig.change("carl", auth_method="company"),
    ],
)
async def test_a_change_of_her_access_ends_her_session_and_no_other(
    change: Callable[[Rig], None],
) -> None:
    async with entrance() as rig:
        carl = await rig.enter()
        await carl.open_connection("plc", 502)
        adas_tunnel = await (await rig.enter("ada")).open_connection("plc", 502)
        change(rig)
        await carl.wait_closed()
        await until(lambda: rig.context.connections == {"ada": 1})
        assert await is_echoed(adas_tunnel)
        assert rig.recorder.rows[0].end == (ConnectionOutcome.NO_ANSWER, 0, 0)
        assert rig.recorder.rows[0].reason in (
            Obstacle.ACCESS_ENDED.value,
            Obstacle.SIGN_IN_ENDED.value,
        )


async def test_an_expiry_ends_her_session_without_a_new_list(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.mesh.entrance.server.REVIEW_S", 0.01)
    async with entrance() as rig:
        session = await rig.enter()
        monkeypatch.setattr(time, "time", lambda: rig.people["carl"].expires_s)
        await session.wait_closed()
        assert not rig.context.sessions


async def test_she_forwards_only_from_her_sign_in_until_its_end() -> None:
    async with entrance() as rig:
        rig.change("carl", auth_method="company")
        session = await rig.enter()
        with pytest.raises(asyncssh.ChannelOpenError):
            await session.open_connection("plc", 502)
        assert not rig.mesh.calls
        rig.change("carl", signed_in_until_s=int(time.time()) + 600)
        assert await is_echoed(await session.open_connection("plc", 502))
        rig.change("carl", signed_in_until_s=0)
        await session.wait_closed()


class _ScriptedAgent:
    """Responds to each request with the next item of its queue."""

    def __init__(self) -> None:
        self.responses = asyncio.Queue[ApiError]()
        self.requests = 0

    async def send(self, _call: ApiCall[object], /) -> ApiResponse[object]:
        self.requests += 1
        raise await self.responses.get()


async def test_an_outage_keeps_the_list_and_a_refused_token_ends_all_sessions() -> None:
    agent = _ScriptedAgent()
    async with entrance() as rig:
        session = await rig.enter()
        _ = rig.context.scope.spawn("list", rig.entrants.follow(agent))  # type: ignore[arg-type]
        agent.responses.put_nowait(NoResponseError("the agent is away"))
        await until(lambda: agent.requests == 2)
        assert await is_echoed(await session.open_connection("plc", 502))
        agent.responses.put_nowait(decode_error("ACL not found", ApiError))
        await session.wait_closed()
        with pytest.raises(asyncssh.PermissionDenied):
            await rig.enter()


@pytest.mark.parametrize("has_leader", [True, False])
async def test_a_server_without_a_leader_confirms_no_list(has_leader: bool) -> None:
    class Agent(_ScriptedAgent):
        @override
        async def send(self, call: ApiCall[object], /) -> ApiResponse[object]:
            if self.requests == 1:
                self.responses.put_nowait(NoResponseError("no leader responds"))
            if self.requests:
                return await super().send(call)
            self.requests += 1
            headers = {"x-consul-knownleader": str(has_leader).lower()}
            return ApiResponse(call, 200, headers, b'{"Datacenter": "hub"}')

    entrants = Entrants(valid_s=300)
    async with TaskScope("test") as scope:
        _ = scope.spawn("list", entrants.follow(Agent()))  # type: ignore[arg-type]
        await until(lambda: entrants.datacenter)
    assert entrants.is_current == has_leader


async def test_a_list_that_is_not_confirmed_for_long_admits_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.mesh.entrance.server.REVIEW_S", 0.01)
    async with entrance() as rig:
        session = await rig.enter()
        later = time.monotonic() + rig.context.limits.out_of_touch_s
        clock = SimpleNamespace(time=time.time, monotonic=lambda: later)
        monkeypatch.setattr("proconsul.mesh.entrance.entrants.time", clock)
        await session.wait_closed()
        with pytest.raises(asyncssh.PermissionDenied):
            await rig.enter()
        rig.publish()
        assert await is_echoed(await (await rig.enter()).open_connection("plc", 502))


async def test_the_session_instead_of_a_shell_stays_open_until_she_leaves() -> None:
    async with entrance() as rig:
        session = await rig.enter()
        terminal = await session.create_process(term_type="xterm")
        assert (await terminal.stdout.readline()).endswith("\r\n")
        with pytest.raises(asyncssh.ChannelOpenError) as refusal:
            await session.open_connection(*rig.mesh.devices["plc"])
        await terminal.stdout.readuntil(refusal.value.reason)
        terminal.stdin.write("\x03")
        assert (await terminal.wait()).exit_status == 0
