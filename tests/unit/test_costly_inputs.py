"""Small inputs that would make one call or one step take seconds are refused, or are cheap."""

from __future__ import annotations

import asyncio
import ssl
from itertools import islice
from typing import Any

import msgpack
import pytest

from proconsul.agent.checks import network as probes
from proconsul.domain.acl.names import MAY_READ, Names
from proconsul.domain.acl.rules import Rule, RulesError
from proconsul.domain.acl.translate import translate_legacy_rules
from proconsul.domain.filters import grammar
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.regexp import RegexpError, compile_regexp, matching
from proconsul.gossip.targets import TargetError, parse_target, resolve
from proconsul.net import tcp
from proconsul.net.stream import memory_pair
from proconsul.net.tls import client_handshake
from proconsul.util.address import excess_in_target, is_resolvable
from proconsul.util.errors import WireError
from proconsul.util.steps import Effort, run_to_completion
from proconsul.wire import dns, hcl
from proconsul.wire.msgpack import unpack, unpack_text

FOREIGN_NAME = "".join(chr(0x4E00 + number) for number in range(200))


@pytest.mark.parametrize("repeated", ["a{0}" * 50, "(?:)" * 50, "|" * 50])
def test_parts_without_instructions_count_towards_the_size_of_an_expression(repeated: str) -> None:
    with pytest.raises(RegexpError, match="expression too large"):
        compile_regexp(f"(?:{repeated}){{1000}}")


@pytest.mark.parametrize(
    ("expression", "found"),
    [
        (r"^[a-cb-fh]$", "aeh"),
        (r"^[\D]$", "aeghZ_é"),
        (r"^[\W\d]$", "7é"),
        (r"^[^\W\d]$", "aeghZ_"),
        (r"^[[:^alpha:]g]$", "g_7é"),
        (r"^[\PL\p{Lu}]$", "Z_7"),
        (r"^\P{Any}$", ""),
        (r"(?i)^[x-zÉ]$", "Zé"),
    ],
)
def test_the_parts_of_a_class_are_merged(expression: str, found: str) -> None:
    assert matching(expression, "aeghZ_7é") == set(found)


def test_parts_without_instructions_count_towards_a_shared_effort() -> None:
    effort = Effort(12_000)
    assert matching("(?:a{0}){990}", [""], effort) == {""}
    with pytest.raises(RegexpError, match="takes too long"):
        matching("(?:a{0}){990}", [""], effort)


def test_only_the_first_records_of_a_long_answer_are_decoded() -> None:
    record = b"\x00\x00\x01\x00\x01" + bytes(4) + b"\x00\x04" + bytes(4)
    answer = bytes(6) + (1000).to_bytes(2, "big") + bytes(4) + record * 1000
    assert len(dns.decode(answer).answer) == 1000
    assert len(dns.decode(answer, 128).answer) == 128


def test_a_selector_has_a_limited_number_of_parts() -> None:
    run_to_completion(grammar.parse(".".join("a" * 64) + " == 1"))
    with pytest.raises(FilterError, match="more than 64 parts"):
        run_to_completion(grammar.parse(".".join("a" * 65) + " == 1"))


@pytest.mark.parametrize("key", [1, 1.5, msgpack.Timestamp(1, 1)])
@pytest.mark.parametrize("decode", [unpack, unpack_text])
def test_keys_whose_hashes_a_sender_can_choose_are_refused(key: object, decode: Any) -> None:
    with pytest.raises(WireError, match="not allowed for map key"):
        decode(msgpack.packb({"unknown": {key: 0}}))


def test_hosts_are_resolvable_if_dns_can_have_them() -> None:
    assert all(map(is_resolvable, ["a.example.", "10.0.0.1", "fe80::1%eth0", "a" * 63]))
    assert not any(map(is_resolvable, ["", "a..b", "a" * 64, "a." * 128, "é"]))


def test_no_event_loop_gets_a_name_that_is_slow_to_encode() -> None:
    async def run() -> None:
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

    asyncio.run(run())


def test_targets_of_checks_are_limited_in_length_and_in_foreign_characters() -> None:
    assert excess_in_target("https://bücher.example/" + "a" * 16_000) is None
    assert "not ASCII" in (excess_in_target("http://a" + "\u0301" * 600) or "")
    assert "at most 16384" in (excess_in_target("a" * 16_385) or "")


def test_a_check_does_not_follow_a_redirect_that_is_too_long() -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 302 Found\r\nLocation: " + b"./" * 10_000 + b"\r\n\r\n")
        writer.close()

    async def run() -> None:
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            await probes.http_probe(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")

    with pytest.raises(probes.ProbeError, match="the redirect is too long"):
        asyncio.run(run())


@pytest.mark.parametrize(
    ("rules", "problem"),
    [
        (f"a = <<{'A' * 129}\n", "anchor of more than 128"),
        ("a = <<E\n" + "\n" * 9000 + "E\n", "heredoc of more than 8192"),
        ('a = "' + r"\n" * 5000 + '"', "string of more than 8192"),
        ("#\n" * 70_000, "characters of comments in a row"),
        ('{"a":[' + "1," * 50_000 + "1]}", "more than 50000 values"),
        ("a" * 140_000 + " = 1", "value of more than 131072"),
        ("a = " + "1" * 140_000, "value of more than 131072"),
        ('{"' + "a" * 140_000 + '": 1}', "value of more than 131072"),
    ],
    ids=["anchor", "heredoc", "string", "comments", "JSON", "word", "number", "string in JSON"],
)
def test_tokens_of_rules_that_are_slow_to_read_are_limited(rules: str, problem: str) -> None:
    with pytest.raises(RulesError, match=problem):
        translate_legacy_rules(rules)


def test_files_may_have_longer_tokens_than_rules() -> None:
    assert hcl.parse("#\n" * 70_000 + "a = <<E\n" + "\n" * 9000 + "E\n").items


@pytest.mark.parametrize(
    "rules", ["a=[" + "," * 1000 + "]", '{"a":[' + "1," * 1000 + "1]}", "a {" + "b=1\n" * 1000 + "}"],
    ids=["commas", "JSON", "nested"],
)  # fmt: skip
def test_long_lists_in_rules_are_read_in_steps(rules: str) -> None:
    assert sum(1 for _ in translate_legacy_rules(rules)) > 1000


def test_json_is_read_in_steps_before_its_error_is_found() -> None:
    steps = hcl.parse('{"a":[' + "1," * 1000 + "!")
    assert len(list(islice(steps, 1000))) == 1000
    with pytest.raises(hcl.HclError, match="Expecting value: line 1 column 2007"):
        run_to_completion(steps)


def test_a_name_is_not_sliced_for_each_length_of_the_prefixes() -> None:
    class Unsliced(str):
        __slots__ = ()
        __getitem__ = None  # type: ignore[assignment]  # slicing raises TypeError

    names = Names()
    run_to_completion(
        names.fill((), [Rule("a" * n, "read" if n == 500 else "deny") for n in range(1000)])
    )
    assert names(Unsliced("a" * 500 + "b")) == MAY_READ


def test_one_long_key_does_not_lengthen_the_other_lines_of_a_translation() -> None:
    assert len(translate_legacy_rules("a {\n" + "k" * 2000 + "=1\n" + "b=1\n" * 100 + "}")) < 7000


def test_windows_line_ends_are_converted_wherever_they_are() -> None:
    for padding in (0, 1):
        text = " " * padding + "a = <<E\r\n" + "\r\n" * 20_000 + "E\r\n"
        value = hcl.parse(text).items[0].value
        assert isinstance(value, hcl.Literal)
        assert value.token.value == "\n" * 20_000
