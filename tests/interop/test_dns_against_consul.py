"""The same questions over DNS to a real agent and to ours, both with the same catalog."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dnslib
import pytest

from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, synced
from tests.interop.dns_questions import DRAWN, EXACT, RAW, catalog
from tests.interop.dns_support import DnsQuery, counted, exchange, plain, recursor
from tests.interop.query_requests import BAD, BAD_TEMPLATES, BY_DNS, GOOD, REQUESTED

pytestmark = [*needs_consul, pytest.mark.ci]
NOERROR = 0
NXDOMAIN = 3
ABOVE = frozenset({
    "consul", "service.consul", "node.consul", "query.consul", "connect.consul", "addr.consul",
    "addr.test.other",
})  # fmt: skip
"""Names that have others below them."""


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Any]]:
    agents = Agents(tmp_path_factory.mktemp("dns"))
    with recursor() as where:
        try:
            yield _started(agents, where)
        finally:
            agents.close()


def _started(agents: Agents, where: str) -> list[Any]:
    settings = {
        "ports": {"dns": 8600},
        "recursors": [where],
        "alt_domain": "test.other",
        "dns_config": {
            "node_ttl": "10s",
            "enable_truncate": True,
            "service_ttl": {"ttl-*": "5s", "ttl-one": "7s", "web": "3s"},
            "soa": {"min_ttl": 2, "refresh": 33},
        },
    }
    pair = [agents.make(OURS, "ours", **settings), agents.make(THEIRS, "theirs", **settings)]
    for agent in pair:
        agent.config["node_name"] = "vm"
        del agent.config["data_dir"]
        agent.start("-dev")
    for agent in pair:
        synced(agent)
        for row in catalog():
            assert agent.put("/v1/catalog/register", row) is True
    return pair


def _alike(query: DnsQuery, ours: Any, theirs: Any) -> bool:
    """Consul 1.8 answers questions about `alt_domain` with names in `domain`."""
    if query.name.endswith("test.other"):
        ours, theirs = (str(answer).replace("test.other", "consul") for answer in (ours, theirs))
    return bool(ours == theirs)


def _drop_wrong_family(query: DnsQuery, theirs: Any) -> None:
    """Behind a CNAME into its own domain, Consul answers a question for AAAA with an A record."""
    if query.kind == "AAAA":
        theirs["answer"] = [
            row for row in theirs["answer"] if not row.startswith("n4.node.consul. 1 ")
        ]


def test_answers_are_those_of_consul(pair: list[Any]) -> None:
    different = []
    for query in EXACT:
        ours, theirs = (
            plain(exchange(agent.address, query.packed(), tcp=query.tcp), agent.address)
            for agent in pair
        )
        for records in ours.values():  # nodes of Consul 1.8 do not have their version as metadata
            if isinstance(records, list):
                records[:] = [record for record in records if "consul-version=" not in str(record)]
        if query.name in ABOVE and query.kind not in {"SOA", "NS", "AXFR"}:
            assert (ours.pop("rcode"), theirs.pop("rcode")) == (NOERROR, NXDOMAIN), query
        _drop_wrong_family(query, theirs)
        if not _alike(query, ours, theirs):
            keys = [key for key in ours if ours[key] != theirs[key]]
            different.append((query, {k: (ours[k], theirs[k]) for k in keys}))
    assert not different, "\n".join(map(str, different))
    assert len(EXACT) > 150


def test_random_answers_are_truncated_as_in_consul(pair: list[Any]) -> None:
    different = []
    for query in DRAWN:
        # Names differ in length, and so does what fits: the fewest and the most of a few draws
        ours, theirs = (
            [counted(exchange(agent.address, query.packed(), tcp=query.tcp)) for _ in range(32)]
            for agent in pair
        )
        if not any(item in theirs for item in ours):
            different.append((query, ours[0], theirs[0]))
    assert not different, "\n".join(map(str, different))


def test_messages_that_are_no_questions(pair: list[Any], tmp_path: Path) -> None:
    different = []
    for text in RAW:
        message = bytes.fromhex(text.replace(" ", ""))
        answers = [_header(agent.address, message, 0.3) for agent in pair]
        if any(answers):  # Then silence of the other may only mean that it is slow.
            answers = [_header(agent.address, message, 30) for agent in pair]
        if answers[0] != answers[1]:
            different.append((text, *(answer.hex() for answer in answers)))
    assert not different, "\n".join(map(str, different))


def _header(address: str, message: bytes, timeout_s: float) -> bytes:
    """Returns the header of the answer, or nothing if none comes."""
    try:
        return exchange(address, message, timeout_s=timeout_s)[:12]
    except TimeoutError:
        return b""


def test_the_intended_differences_from_consul_remain(pair: list[Any]) -> None:
    """docs/reference/divergence.md has those that users notice."""
    ours, theirs = (agent.address for agent in pair)
    rows = [
        {"Node": "wordy", "Address": "10.9.0.1", "NodeMeta": {"k": "v" * 300}},
        *(
            {"Node": node, "Address": "10.9.0.2", "Service": {"Service": "oddly", "Port": 1}}
            for node in ("x" * 64, "plain")
        ),
    ]
    try:
        for agent, row in itertools.product(pair, rows):
            assert agent.put("/v1/catalog/register", row) is True
        text = DnsQuery("wordy.node.consul", "TXT").packed()
        service = DnsQuery("oddly.service.consul", "SRV")
        (answer,) = dnslib.DNSRecord.parse(exchange(ours, text)).rr
        assert [len(part) for part in answer.rdata.data] == [255, 47]
        assert len(dnslib.DNSRecord.parse(exchange(ours, service.packed())).rr) == 1
        for question in (text, service.packed()):
            with pytest.raises(TimeoutError):
                exchange(theirs, question, timeout_s=0.5)
    finally:
        for agent, node in itertools.product(pair, ("wordy", "x" * 64, "plain")):
            agent.put("/v1/catalog/deregister", {"Node": node})
    cut_off = bytes.fromhex("12340100000100000000000103666f6f000001000100002910")
    assert exchange(ours, cut_off) == bytes.fromhex("123481010000000000000000")
    repeated = exchange(theirs, cut_off)
    assert (repeated[3] & 15, repeated[12:]) == (1, cut_off[12:21])


def test_prepared_queries_are_those_of_consul(pair: list[Any]) -> None:
    different = []
    for body in (*GOOD, *BAD):
        asked = [agent.request("POST", "/v1/query", body) for agent in pair]
        if _seen(asked[0]) != _seen(asked[1]):
            different.append((body, *map(_seen, asked)))
    assert not different, "\n".join(map(str, different))
    for body in BAD_TEMPLATES:
        asked = [agent.request("POST", "/v1/query", body) for agent in pair]
        assert [status for status, _, _ in asked] == [500, 500], (body, asked)
        assert all(b"failed compiling template" in text for _, _, text in asked), asked
    names = [{q["Name"]: q["ID"] for q in agent.get("/v1/query")} for agent in pair]
    assert sorted(names[0]) == sorted(names[1]) == sorted(q["Name"] for q in GOOD)
    targets = [(path, path) for path in REQUESTED]
    targets += [
        (f"/v1/query/{names[0][name]}{suffix}", f"/v1/query/{names[1][name]}{suffix}")
        for name in names[0]
        for suffix in ("", "/execute", "/explain")
    ]
    for paths in targets:
        asked = [agent.request("GET", path) for agent, path in zip(pair, paths, strict=True)]
        if _seen(asked[0]) != _seen(asked[1]):
            different.append((paths[0], *map(_seen, asked)))
    for method, path in (("POST", "/v1/query/x"), ("PUT", "/v1/query"), ("DELETE", "/v1/query/x"),
                         ("PUT", "/v1/query/web/execute"), ("OPTIONS", "/v1/query/web"),
                         ("PUT", "/v1/query/"), ("DELETE", "/v1/query/")):  # fmt: skip
        asked = [agent.request(method, path) for agent in pair]
        if _seen(asked[0]) != _seen(asked[1]):
            different.append((method, path, *map(_seen, asked)))
    assert not different, "\n".join(map(str, different))
    for name, kind in itertools.product(BY_DNS, ("A", "SRV", "ANY", "AAAA")):
        query = DnsQuery(f"{name}.query.consul", kind, False, 1400)
        ours, theirs = (plain(exchange(a.address, query.packed()), a.address) for a in pair)
        _drop_wrong_family(query, theirs)
        if ours != theirs:
            different.append((query, ours, theirs))
    assert not different, "\n".join(map(str, different))
    for agent, ids in zip(pair, names, strict=True):
        agent.put(f"/v1/query/{ids['web']}", {"Name": "web2", "Service": {"Service": "db"}})
        assert agent.request("DELETE", f"/v1/query/{ids['passing']}")[0] == 200
        assert agent.get("/v1/query/web2/explain")["Query"]["Service"]["Service"] == "db"
        assert agent.get("/v1/query/passing/explain")["Query"]["Name"] == ""


def test_a_query_goes_with_its_session(pair: list[Any]) -> None:
    for agent in pair:
        session = agent.put("/v1/session/create", {})["ID"]
        query = agent.request(
            "POST", "/v1/query", {"Session": session, "Service": {"Service": "web"}}
        )
        query_id = json.loads(query[2])["ID"]
        assert agent.get(f"/v1/query/{query_id}")[0]["Session"] == session
        agent.put(f"/v1/session/destroy/{session}")
        assert agent.request("GET", f"/v1/query/{query_id}")[0] == 404


def _seen(answer: tuple[int, dict[str, str], bytes]) -> Any:
    """Without ids and indexes; instances in the order of their names."""
    status, headers, body = answer
    shown: Any = body.decode()
    if headers.get("Content-Type") == "application/json" and body:
        shown = json.loads(body)
    for item in shown if isinstance(shown, list) else [shown]:
        if isinstance(item, dict):
            _without_ids(item)
    return status, headers.get("Content-Type"), headers.get("Allow"), shown


def _without_ids(item: dict[str, Any]) -> None:
    for key in ("ID", "Index", "CreateIndex", "ModifyIndex", "LastContact"):
        item.pop(key, None)
    if "Query" in item:
        _without_ids(item["Query"])
    if "Nodes" in item:
        item["Nodes"] = sorted(row["Node"]["Node"] + row["Service"]["ID"] for row in item["Nodes"])


def _reload(agent: Any, config: dict[str, Any]) -> None:
    (agent.path / "agent.json").write_text(json.dumps(config))
    assert agent.request("PUT", "/v1/agent/reload")[0] == 200


def test_settings_that_a_reload_changes(pair: list[Any]) -> None:
    settings = {
        "only_passing": True,
        "a_record_limit": 2,
        "udp_answer_limit": 5,
        "disable_compression": True,
        "enable_additional_node_meta_txt": False,
        "enable_truncate": False,
        "allow_stale": False,
        "use_cache": True,
        "cache_max_age": "1m",
        "soa": {"expire": 5},
    }
    query = {"Name": "reloaded", "Service": {"Service": "web"}}
    ids = [json.loads(agent.request("POST", "/v1/query", query)[2])["ID"] for agent in pair]
    for agent in pair:
        _reload(agent, {**agent.config, "dns_config": settings, "recursors": []})
    try:
        different = _compared_after_reload(pair)
    finally:
        for agent, query_id in zip(pair, ids, strict=True):
            _reload(agent, agent.config)
            agent.request("DELETE", f"/v1/query/{query_id}")
    assert not different, "\n".join(map(str, different))


def _compared_after_reload(pair: list[Any]) -> list[Any]:
    different = []
    names = ("web.service.consul", "ext.service.consul", "dup.service.consul", "nope.node.consul",
             "n4.node.consul", "www.example.com", "9.9.9.in-addr.arpa", "reloaded.query.consul",
             "4.0.1.10.in-addr.arpa", "host.node.consul", "web.service.test.other")  # fmt: skip
    for name, kind, edns in itertools.product(names, ("A", "SRV", "TXT", "SOA"), (0, 1400)):
        if (name, kind) == ("reloaded.query.consul", "TXT"):
            continue  # two of three addresses of both kinds, drawn by lot
        query = DnsQuery(name, kind, False, edns)
        data = [exchange(agent.address, query.packed()) for agent in pair]
        ours, theirs = (plain(item, a.address) for item, a in zip(data, pair, strict=True))
        if not _alike(query, ours, theirs) or (kind == "A" and len(data[0]) != len(data[1])):
            different.append((query, ours, theirs))
    for kind, tcp in itertools.product(("A", "SRV"), (False, True)):
        query = DnsQuery("many.service.consul", kind, tcp)
        ours, theirs = (counted(exchange(a.address, query.packed(), tcp=tcp)) for a in pair)
        if ours != theirs:
            different.append((query, ours, theirs))
    return different
