"""Instances with much metadata or many aliases cost a bounded amount of work."""

import dnslib
import pytest

from proconsul.interfaces.dns import resolver
from proconsul.interfaces.dns.reply import DnsReply, trim
from proconsul.util.errors import WireError
from proconsul.wire import dns
from tests.unit.interfaces.dns.dns_fakes import DnsHarness, FakeAgent, instance

META = {f"k{number}": "v" for number in range(1024)}


def test_a_long_name_is_refused_before_its_escapes_are_read() -> None:
    with pytest.raises(WireError, match="' is too long"):
        dns.name_of("\\a" + "b" * 60_000)
    assert dns.name_of(".".join(["\\097" * 61] * 4)) == (b"a" * 61,) * 4


def test_metadata_that_cannot_fit_is_not_collected(monkeypatch: pytest.MonkeyPatch) -> None:
    collected = []

    def counting(reply: DnsReply, *args: object, **options: object) -> object:
        collected.append(len(reply.additional))
        return trim(reply, *args, **options)  # type: ignore[arg-type]  # they are passed on unchanged

    monkeypatch.setattr(resolver, "trim", counting)
    rows = [instance(f"n{n}", f"10.0.0.{n}", meta=META) for n in range(20)]
    answer = DnsHarness(FakeAgent(web=rows))("web.service.consul", "SRV", tcp=True)
    assert (len(answer.rr), [record.rtype for record in answer.ar]) == (20, [dns.A] * 20)
    assert max(collected) < 5 * len(META)


async def test_many_aliases_are_not_followed_in_the_callback_of_the_socket() -> None:
    rows = [instance("n", "10.0.0.1", own="n.node.consul", port=port) for port in range(8)]
    lookup = DnsHarness(FakeAgent(web=rows))
    question = bytes(dnslib.DNSRecord.question("web.service.consul", "SRV").pack())
    outcome = lookup.server.handle(question, "192.0.2.99", True)
    assert outcome is not None
    assert not isinstance(outcome, bytes)
    assert len(dnslib.DNSRecord.parse(await outcome).ar) == 8
