"""A resolver that minimises its questions (RFC 9156) and believes every NXDOMAIN finds all names of ours."""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import dnslib
import pytest

from proconsul.dev import waiting
from tests.interop.agent_support import OURS, Agents, ready
from tests.interop.dns_support import DnsQuery, exchange
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.ci]
START_S = 60.0
SETTINGS = """
server:
  interface: {address}
  port: 5353
  do-daemonize: no
  username: ""
  chroot: ""
  directory: "{directory}"
  pidfile: ""
  use-syslog: no
  module-config: "iterator"
  do-not-query-localhost: no
  qname-minimisation: yes
  qname-minimisation-strict: yes
  harden-below-nxdomain: yes
remote-control:
  control-enable: no
stub-zone:
  name: "consul"
  stub-addr: {address}@8600
"""


@pytest.fixture(scope="module")
def resolver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an Unbound whose zone `consul` is served by an agent of ours."""
    binary = peers.unbound()
    path = tmp_path_factory.mktemp("minimised")
    agents = Agents(path)
    process = None
    try:
        agent = agents.server(OURS, "s1", node_name="s1.rack1.east", ports={"dns": 8600})
        ready(agent)
        for node, service, tags in (
            ("db.rack2.east", "web", ["v1.blue"]),
            ("plain", "api", ["v1"]),
        ):
            agent.put(
                "/v1/catalog/register",
                {
                    "Node": node, "Address": "10.1.0.1",
                    "Service": {"Service": service, "Tags": tags, "Port": 80},
                },
            )  # fmt: skip
        agent.request("POST", "/v1/query", {"Name": "near.me", "Service": {"Service": "web"}})
        settings = path / "unbound.conf"
        settings.write_text(SETTINGS.format(address=agent.address, directory=path))
        with (path / "unbound.log").open("wb") as log:
            process = subprocess.Popen([binary, "-d", "-c", str(settings)], stdout=log, stderr=log)
        _wait_for(agent.address, path / "unbound.log")
        yield agent.address
    finally:
        if process is not None:
            process.terminate()
            process.wait(60)
        agents.close()


def _wait_for(address: str, log: Path) -> None:
    query = partial(exchange, address, DnsQuery("localhost").packed(), port=5353, timeout_s=0.5)
    waiting.until(query, f"Unbound responds (its log is {log})", START_S)


@pytest.mark.parametrize(
    "name",
    [
        "web.service.consul", "v1.blue.web.service.consul", "v1.api.service.dc1.consul",
        "db.rack2.east.node.consul", "s1.rack1.east.node.dc1.consul", "plain.node.consul",
        "near.me.query.consul", "0a010001.addr.dc1.consul",
    ],
)  # fmt: skip
def test_names_are_found_label_by_label(resolver: str, name: str) -> None:
    answer = dnslib.DNSRecord.parse(exchange(resolver, DnsQuery(name).packed(), port=5353))
    assert answer.header.rcode == 0, json.dumps(str(answer))
    assert len(answer.rr) == 1


def test_names_that_do_not_exist_do_not(resolver: str) -> None:
    for name in ("no.web.service.consul", "no.node.consul", "no.query.consul"):
        answer = dnslib.DNSRecord.parse(exchange(resolver, DnsQuery(name).packed(), port=5353))
        assert answer.header.rcode == 3, name
