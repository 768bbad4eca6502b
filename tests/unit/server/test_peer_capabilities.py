"""What a server remembers of the other servers' capabilities after a restart."""

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.compat.releases import THIS_BUILD
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.runtime import atomic_file
from proconsul.server.capabilities.remembered import FILE, PeerCapabilities
from proconsul.server.verification.verifier import VerifiedServer
from tests.support.previous_build import TOO_OLD
from tests.unit.server.test_replicas import CURRENT, server

PEERS = ("s1", "s2", "s3")


@pytest.fixture(autouse=True)
def _without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets each write complete within one iteration of the loop."""

    async def call(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", call)


def verified(name: str, tags: dict[str, str], *, describes_itself: bool = True) -> VerifiedServer:
    member = Member(name, (name, 8301), tags, MemberStatus.ALIVE)
    return VerifiedServer(member, server(name, tags), describes_itself)


async def run_s1(
    directory: Path, *servers: VerifiedServer, peers: tuple[str, ...] = PEERS
) -> PeerCapabilities:
    """Starts s1, lets it verify these servers, and stops it."""
    remembered = PeerCapabilities("s1")
    await remembered.load(directory)
    writer = asyncio.create_task(remembered.keep_file(directory))
    await asyncio.sleep(0)
    remembered.update([verified("s1", CURRENT), *servers], peers)
    for _ in range(5):
        await asyncio.sleep(0)
    assert writer.cancel(), "the writer has failed"
    await asyncio.wait([writer])
    return remembered


async def test_a_restart_keeps_the_last_capabilities_of_the_other_servers(tmp_path: Path) -> None:
    await run_s1(tmp_path, verified("s2", CURRENT), verified("s3", CURRENT))
    await run_s1(tmp_path, verified("s3", CURRENT | {"caps": TOO_OLD.capabilities.to_tag()}))
    remembered = await run_s1(tmp_path)
    assert list(map(remembered.get, PEERS)) == [
        None,
        THIS_BUILD.capabilities,
        TOO_OLD.capabilities,
    ]


@pytest.mark.parametrize("tags", [{}, CURRENT], ids=["Consul", "an ID from gossip"])
async def test_a_server_that_no_longer_describes_itself_is_forgotten(
    tmp_path: Path, tags: dict[str, str]
) -> None:
    await run_s1(tmp_path, verified("s2", CURRENT))
    await run_s1(tmp_path, verified("s2", tags, describes_itself=False))
    assert (await run_s1(tmp_path)).get("s2") is None


async def test_a_server_is_forgotten_once_it_is_neither_in_raft_nor_verified(
    tmp_path: Path,
) -> None:
    s3 = verified("s3", CURRENT)
    await run_s1(tmp_path, verified("s2", CURRENT), s3)
    await run_s1(tmp_path, s3.with_status(MemberStatus.FAILED), peers=("s1",))
    remembered = await run_s1(tmp_path)
    assert (remembered.get("s2"), remembered.get("s3")) == (None, THIS_BUILD.capabilities)


@pytest.mark.parametrize("content", [b"", b'{"\xff": "1"}', b"[]", b'{"s2": 1}', b'{"s2": "-1"}'])
async def test_a_damaged_file_credits_no_server_and_is_replaced(
    tmp_path: Path, content: bytes
) -> None:
    (tmp_path / FILE).write_bytes(content)
    assert (await run_s1(tmp_path)).get("s2") is None
    await run_s1(tmp_path, verified("s2", CURRENT))
    assert (await run_s1(tmp_path)).get("s2") == THIS_BUILD.capabilities


async def test_a_failed_write_does_not_leave_the_capabilities_from_before_a_downgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_s1(tmp_path, verified("s2", CURRENT))
    monkeypatch.setattr(atomic_file, "replace", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    await run_s1(tmp_path, verified("s2", {}, describes_itself=False))
    assert (await run_s1(tmp_path)).get("s2") is None


async def test_nothing_is_written_without_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_s1(tmp_path, verified("s2", CURRENT))
    monkeypatch.setattr(atomic_file, "replace", replace := Mock())
    await run_s1(tmp_path, verified("s2", CURRENT))
    replace.assert_not_called()
