"""A stored field, kind or command cannot be added without a new capability (docs/design/compatibility.md)."""

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import BASELINE, CONSUL_2_0_4, GUARDED, THIS_BUILD
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES, ConfigEntry
from tests.unit.compat.stored_schema import current, frozen, stored_fields


def test_a_capability_stores_exactly_what_it_did_when_it_was_added() -> None:
    found = current()
    for name, lines in frozen().items():
        assert found.get(name) == lines, (
            f"Released servers announce {name} and would drop what was added. Name a new Capability for "
            "it, as docs/how-to-add.md shows. Edit the file only for a renamed class or a new record"
        )


def test_each_capability_has_a_frozen_schema() -> None:
    assert current().keys() == frozen().keys(), "run python -m tests.unit.compat.stored_schema"


@pytest.mark.ci
def test_a_kind_without_a_new_capability_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    class Quota(ConfigEntry, frozen=True, gc=False):
        max_calls: int = 0

    monkeypatch.setitem(ENTRY_TYPES, "quota", Quota)
    assert "Quota.MaxCalls int" in current()["UNANNOUNCED"] - frozen()["UNANNOUNCED"]


def test_a_new_field_is_empty_by_default_because_older_servers_may_drop_empty_values() -> None:
    guarded = [field for _, field, _ in stored_fields() if field.needs & GUARDED]
    assert guarded
    assert not [field.name for field in guarded if field.default]


def test_the_oldest_release_reads_all_that_is_logged_without_a_guard_beside_consul() -> None:
    assert BASELINE.has(CONSUL_2_0_4.capabilities)


def test_no_two_capabilities_share_a_bit() -> None:
    assert list(Capability.__members__) == ["NONE", *THIS_BUILD.capabilities.names]
