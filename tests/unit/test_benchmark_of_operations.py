"""The benchmark of operations covers the API, and its summary says what was measured."""

import itertools
from types import SimpleNamespace
from typing import cast

import pytest

from bench.operations import http_api, paced, report
from bench.operations.operation import Operation, Sample, Server
from bench.operations.report import Figure
from proconsul.interfaces.http.routes import AREAS


def test_each_area_of_the_api_has_operations() -> None:
    assert [area.__name__ for area in http_api.AREAS] == [area.name for area in AREAS]


def test_the_mean_is_geometric_and_leaves_out_what_consul_lacks() -> None:
    figures = [
        Figure("kv", "cheap", 1, 1.0, 0.125),
        Figure("kv", "large", 10, 3.0, 6.0),
        Figure("federation", "only ours", 1, 500.0, None),
    ]
    last_row = report.summary(figures).splitlines()[-1]
    assert last_row == "| **All** | 2 | 8.00 | 0.50 | 2.00 | 0.5: large |"


def test_a_paced_write_costs_its_later_work_but_no_poll_or_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 0.0
    polls = [(0.1 + at, 3.0) for at in range(0, 200, 2)]
    snapshots = [(25.0, 500.0), (61.0, 500.0), (75.0, 500.0)]
    work = [*polls, *snapshots]  # when it runs, and its milliseconds

    def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds

    def write(_: Sample) -> bytes:
        work.extend([(now + 0.001, 1.0), (now + 2, 3.0)])
        return b""

    monkeypatch.setattr(paced, "time", SimpleNamespace(sleep=sleep, monotonic=lambda: now))
    running = SimpleNamespace(cpu_s=lambda: sum(ms for at, ms in work if at < now) / 1e3)
    servers = [cast("Server", SimpleNamespace(running=running))]
    idle_ms = paced.idle_ms(servers)
    costs_ms = paced.measure(Operation("write", write), servers, itertools.count(), idle_ms)
    assert costs_ms == pytest.approx([4.0], abs=0.2)
