"""The registry of watches remembers recent changes, so that responses stay valid across other commits."""

import pytest

from proconsul.state.sorted_rows import SortedRows
from proconsul.state.watch import WatchRegistry, kv_key, kv_prefix_key

WEB = ("service", "web")
DB = ("service", "db")


@pytest.fixture(params=["many keys", "a tree"])
def registry(request: pytest.FixtureRequest) -> WatchRegistry:
    """`DB` and the key `a` changed in version 1. Later changes of keys are too many to remember."""
    registry = WatchRegistry()
    registry.fire({DB, kv_key("a")})
    if request.param == "a tree":
        tree = SortedRows[int]()
        tree.put("b", 1)
        registry.fire(set(), [tree])
    else:
        for number in range(20_000):
            registry.fire({kv_key(f"b{number}")})
    return registry


def test_changes_of_keys_do_not_outdate_responses_about_services(registry: WatchRegistry) -> None:
    assert not registry.has_changed((WEB,), 0)
    assert registry.has_changed((DB,), 0)


def test_forgotten_changes_of_keys_count_as_changes_of_all_keys(registry: WatchRegistry) -> None:
    assert registry.has_changed((WEB, kv_key("other")), 1)
    assert registry.has_changed((kv_prefix_key("other"),), 1)
    assert not registry.has_changed((kv_key("other"),), registry.version)


def test_too_many_other_changes_count_as_a_change_of_everything(registry: WatchRegistry) -> None:
    before = registry.version
    registry.fire({("service", str(number)) for number in range(10_000)})
    assert registry.has_changed((WEB,), before)
