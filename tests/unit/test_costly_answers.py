"""Answers and log lines that cost far more than their data's size suggests are made in steps, or cut."""

from __future__ import annotations

import asyncio
import json
import logging
from contextlib import closing
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from http_in_memory import HttpInMemory
from proconsul.app.watch_bodies import formed_list

from proconsul.agent.checks.network import http_probe
from proconsul.domain import catalog as c
from proconsul.domain.coordinate import Coordinate, NodeCoordinate
from proconsul.domain.discovery_chain.types import (
    CompiledDiscoveryChain,
    DiscoveryChainResponse,
    DiscoveryTarget,
)
from proconsul.domain.federation import FederationState
from proconsul.domain.golang.json import to_json
from proconsul.domain.json_view import json_view
from proconsul.domain.messages import MessageType
from proconsul.domain.validate import check_node_meta
from proconsul.domain.watches import parse_watch
from proconsul.interfaces.http import catalog_rows, federation, profiler, txn, views
from proconsul.interfaces.http.json_body import (
    PORTION_BYTES,
    free_form_tree,
    long_json,
    plain,
    short_json,
)
from proconsul.interfaces.http.request_log import REASON_CHARS_MAX, failed_request
from proconsul.interfaces.http.responses import indented
from proconsul.net.http import Request
from proconsul.server.catalog.near import nearest_first
from proconsul.telemetry import logs, profiling
from proconsul.util.steps import ROWS_PER_STEP, run_to_completion

log = logging.getLogger("proconsul.costly")

NESTED = {"a": [[[[[]]]]] * 800}
"""4,000 values in 3 KB of msgpack."""
PROXY = c.NodeService(id="p", proxy=c.ConnectProxyConfig(config=NESTED))
INSTANCE = c.CheckServiceNode(node=c.Node(node="n"), service=PROXY)
UPSTREAM = c.NodeService(proxy=c.ConnectProxyConfig(upstreams=[c.Upstream(config=NESTED)]))
RESULT: Any = SimpleNamespace(kv=None, node=None, service=PROXY)
TRANSACTION: Any = SimpleNamespace(results=[RESULT] * 5, errors=None)


@pytest.mark.parametrize(
    "tree",
    [
        catalog_rows.services([PROXY] * 5),
        catalog_rows.services([UPSTREAM] * 5),
        catalog_rows.instances([INSTANCE] * 5),
        catalog_rows.service_nodes([c.ServiceNode(service_proxy=PROXY.proxy)] * 5),
        txn._view(TRANSACTION),
        federation.state_tree(FederationState(mesh_gateways=[INSTANCE] * 5)),
        free_form_tree({"b": [NESTED] * 5, "a": 1.0}),
    ],
)
def test_nested_settings_are_weighed_by_their_values(tree: Any) -> None:
    assert short_json(tree) is None
    assert len(list(long_json(tree))) >= 100
    assert b"".join(run_to_completion(long_json(tree))) == to_json(plain(tree))
    assert b"".join(run_to_completion(long_json(tree, pretty=True))) == indented(
        to_json(plain(tree))
    )


def test_a_long_discovery_chain_is_encoded_in_portions() -> None:
    targets = {f"t{number}": DiscoveryTarget(id="t") for number in range(1000)}
    chain = CompiledDiscoveryChain(service_name="s", targets=targets)

    async def ask() -> tuple[bytes, ...]:
        server = HttpInMemory()
        server._api.agent.try_rpc = Mock(return_value=DiscoveryChainResponse(chain=chain))  # type: ignore[method-assign]
        return (await server.ask("/v1/discovery-chain/s")).chunks

    assert b"".join(asyncio.run(ask())) == to_json({"Chain": json_view(chain)})


def test_a_proxy_in_steps_has_the_same_bytes_as_at_once() -> None:
    config = {"z": [1e-7, 2.0, "<", {}] * 500, "": None, "b": NESTED}
    upstreams = [c.Upstream(config=config), c.Upstream(), c.Upstream(config={"b": 1.0, "a": []})]
    row = c.NodeService(proxy=c.ConnectProxyConfig(config=config, upstreams=upstreams))
    portions = run_to_completion(long_json(catalog_rows.services([row])))
    assert b"".join(portions) == to_json([views.service(row)])


def test_proxies_with_ordinary_settings_are_encoded_at_once() -> None:
    proxy = c.NodeService(proxy=c.ConnectProxyConfig(config={"protocol": "http", "a": [1, 2]}))
    assert short_json(catalog_rows.services([proxy] * 64)) is not None


def test_a_map_with_thousands_of_short_fields_is_written_in_steps() -> None:
    assert len(list(long_json({str(number): {} for number in range(2000)}))) > 10


def _logged(token: str, reason: str) -> str:
    request = Request("GET", b"/", ("1.1.1.1", 1))
    request.headers = {b"x-consul-token": token.encode()}
    return failed_request(request, reason)


def test_a_long_error_is_cut_before_tokens_are_hidden_in_it() -> None:
    line = _logged("z", "z" * 1_000_000)
    assert line.count("<hidden>") == REASON_CHARS_MAX
    assert line.endswith('... (1000000 characters)"')


@pytest.mark.parametrize("before", range(REASON_CHARS_MAX - 7, REASON_CHARS_MAX + 2))
def test_the_cut_leaves_no_part_of_a_token(before: int) -> None:
    assert "Z" not in _logged("ZYXWVU", "-" * before + "ZYXWVU" + "-" * 100)


def test_an_error_quotes_only_the_beginning_of_a_huge_value() -> None:
    assert len(check_node_meta({"k": "v" * 1_000_000}) or "") < 66_000
    assert f"'{'v' * 600}'" in (check_node_meta({"k": "v" * 600}) or "")


def test_distances_are_computed_in_steps() -> None:
    set_of = Mock(return_value={"": Coordinate([0.0] * 8, 1.0, 0.0, 0.0)})
    store: Any = SimpleNamespace(coordinates=SimpleNamespace(set_of=set_of))
    next(nearest_first(store, "n", list(range(1000)), str))
    assert set_of.call_count <= ROWS_PER_STEP + 1


def test_coordinates_of_a_segment_are_chosen_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    chosen = Mock(side_effect=lambda rows, wanted: (yield) or [])
    monkeypatch.setattr("proconsul.interfaces.http.coordinate.chosen", chosen)

    async def ask() -> bytes:
        server = HttpInMemory()
        server.apply(MessageType.REGISTER, c.RegisterRequest(node="n", address="10.0.0.1"))
        row = NodeCoordinate("n", "", Coordinate([0.0] * 8, 1.0, 0.0, 0.0))
        server.apply(MessageType.COORDINATE_BATCH_UPDATE, [row])
        return (await server.ask("/v1/coordinate/nodes?segment=x")).body

    assert asyncio.run(ask()) == b"[]"
    chosen.assert_called_once()


def test_each_task_of_a_profile_is_a_step() -> None:
    async def profile() -> None:
        waiting = [asyncio.create_task(asyncio.Event().wait()) for _ in range(1000)]
        await asyncio.sleep(0)
        assert len(list(profiler._task_counts())) > len(waiting)
        assert len(list(profiler._task_text())) > len(waiting)
        portions = run_to_completion(profiler._task_text())
        assert portions[0] == b"1001 tasks\n"
        assert max(map(len, portions)) < 2 * PORTION_BYTES

    asyncio.run(profile())


def test_objects_of_a_heap_profile_are_counted_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gc.get_objects", lambda: [[]] * 100 * ROWS_PER_STEP)
    assert len(list(profiling.heap_samples())) >= 100


def test_a_monitor_gets_its_backlog_in_portions() -> None:
    wake = Mock()
    with closing(logs.Monitor("debug", as_json=False, wake=wake)) as monitor:
        for _ in range(100):
            log.debug("x" * 8000)
        taken = list(iter(monitor.take, ""))
    assert "".join(taken).count("\n") == 100
    assert max(map(len, taken)) < 2 * logs.TAKEN_CHARS
    assert wake.call_count == len(taken)


def test_escapes_count_towards_the_length_of_a_line() -> None:
    record = log.makeRecord(log.name, logging.INFO, "", 0, "\U000e0001" * 8000, (), None)
    assert len(logs.TextFormatter().format(record)) < logs.LINE_CHARS_MAX + 100


@pytest.mark.parametrize("pretty", [False, True])
def test_a_watch_converts_an_instance_with_thousands_of_checks_in_steps(
    pretty: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = [c.HealthCheck(check_id=f"é<{number}", create_index=number) for number in range(2000)]
    checks.append(c.HealthCheck(output='"}' * 100_000))
    rows = [
        INSTANCE,
        c.CheckServiceNode(node=INSTANCE.node, service=PROXY, checks=checks),
        INSTANCE,
    ]
    portions = run_to_completion(long_json(catalog_rows.instances(rows), pretty=pretty))
    watch = parse_watch({"type": "service", "service": "s"})
    expected = to_json(watch.form(json.loads(to_json(views.check_service_nodes(rows))))) + b"\n"
    decode, parsed = json.JSONDecoder.raw_decode, list[int]()

    def counted(decoder: json.JSONDecoder, text: str, at: int) -> tuple[Any, int]:
        parsed.append(text.count("CheckID"))
        return decode(decoder, text, at)

    monkeypatch.setattr(json.JSONDecoder, "raw_decode", counted)
    pieces = run_to_completion(formed_list(watch, portions))
    assert b"".join(pieces) == expected
    assert max(parsed) < len(checks) / 2
    assert max(map(len, pieces)) < 2 * PORTION_BYTES


def test_a_handler_gets_a_body_that_is_sent_in_pieces() -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        status = 200 if b"Content-Length: 6\r\n" in head else 400
        writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 6\r\n\r\n" % status)
        writer.write(await reader.readexactly(6))
        writer.close()

    async def send() -> tuple[int, bytes]:
        async with await asyncio.start_server(echo, "127.0.0.1") as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            answer = await http_probe(url, method="POST", body=[b"ab", b"", b"cd", b"ef"])
        return answer.status, bytes(answer.body)

    assert asyncio.run(send()) == (200, b"abcdef")
