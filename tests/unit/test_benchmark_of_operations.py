"""The benchmark of operations covers the API, and its summary says what was measured."""

from bench.operations import http_api, report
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
