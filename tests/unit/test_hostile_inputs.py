"""Small inputs that would make one call take seconds are refused, or are cheap."""

import asyncio
import ssl
from typing import Any

import msgpack
import pytest

from proconsul.agent.checks import network as probes
from proconsul.domain.acl.translate import translate_legacy_rules
from proconsul.gossip.targets import TargetError, parse_target, resolve
from proconsul.net import tcp
from proconsul.net.tls import client_handshake
from proconsul.util.address import excess_in_target, is_resolvable
from proconsul.util.errors import WireError
from proconsul.wire import dns, hcl
from proconsul.wire.msgpack import unpack, unpack_text
from tests.support.memory_stream import memory_pair

FOREIGN_NAME = "".join(chr(0x4E00 + number) for number in range(200))


def test_only_the_first_records_of_a_long_answer_are_decoded() -> None:
    record = b"\x00\x00\x01\x00\x01" + bytes(4) + b"\x00\x04" + bytes(4)
    answer = bytes(6) + (1000).to_bytes(2, "big") + bytes(4) + record * 1000
    assert len(dns.decode(answer).answer) == 1000
    assert len(dns.decode(answer, 128).answer) == 128


@pytest.mark.parametrize("key", [1, 1.5, msgpack.Timestamp(1, 1)])
@pytest.mark.parametrize("decode", [unpack, unpack_text])
def test_keys_whose_hashes_a_sender_can_choose_are_refused(key: object, decode: Any) -> None:
    with pytest.raises(WireError, match="not allowed for map key"):
        decode(msgpack.packb({"unknown": {key: 0}}))


def test_hosts_are_resolvable_if_dns_can_have_them() -> None:
    assert all(map(is_resolvable, ["a.example.", "10.0.0.1", "fe80::1%eth0", "a" * 63]))
    assert not any(map(is_resolvable, ["", "a..b", "a" * 64, "a." * 128, "é"]))


async def test_no_event_loop_gets_a_name_that_is_slow_to_encode() -> None:
    deadline = asyncio.get_running_loop().time() + 10
    with pytest.raises(TargetError, match="no such host"):
        await resolve(parse_target(FOREIGN_NAME, 8301))
    with pytest.raises(tcp.ConnectError, match="no such host"):
        await tcp.connect((FOREIGN_NAME, 8300), deadline)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(ValueError, match="must be ASCII"):
        await client_handshake(
            memory_pair()[0], context, deadline=deadline, server_name=FOREIGN_NAME
        )


def test_targets_of_checks_are_limited_in_length_and_in_foreign_characters() -> None:
    assert excess_in_target("https://bücher.example/" + "a" * 16_000) is None
    assert "not ASCII" in str(excess_in_target("http://a" + "\u0301" * 600))
    assert "at most 16384" in str(excess_in_target("a" * 16_385))


async def test_a_check_does_not_follow_a_redirect_that_is_too_long() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 302 Found\r\nLocation: " + b"./" * 10_000 + b"\r\n\r\n")
        writer.close()

    with pytest.raises(probes.ProbeError, match="the redirect is too long"):
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            await probes.http_probe(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")


def test_comments_and_heredocs_may_be_long() -> None:
    assert hcl.parse("#\n" * 70_000 + "a = <<E\n" + "\n" * 9000 + "E\n").items


def test_one_long_key_does_not_lengthen_the_other_lines_of_a_translation() -> None:
    assert len(translate_legacy_rules("a {\n" + "k" * 2000 + "=1\n" + "b=1\n" * 100 + "}")) < 7000


def test_windows_line_ends_are_converted_wherever_they_are() -> None:
    for padding in (0, 1):
        text = " " * padding + "a = <<E\r\n" + "\r\n" * 20_000 + "E\r\n"
        value = hcl.parse(text).items[0].value
        assert isinstance(value, hcl.Literal)
        assert value.token.value == "\n" * 20_000
