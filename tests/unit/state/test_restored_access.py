"""Which present rows are written into a snapshot's state before its restore, and which stay as they were."""

from collections.abc import Callable
from copy import replace
from functools import partial
from itertools import product
from typing import Any

import pytest

from proconsul.domain.kv.sharing import SHARED_PREFIXES, SharedPrefix, record_key
from proconsul.domain.mesh.config_entries.directories import Checkout, DirectoryRecord
from proconsul.domain.mesh.intentions.types import FORMAT_KEY
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.state import directories
from proconsul.state.access import copy_access, keep_access, keep_checkouts, keep_logins
from proconsul.state.store import Store
from proconsul.state.table import METADATA, QUERIES, TOKENS
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from tests.unit.server.operator.test_access_differences import ID, LOGIN, QUERY, TOKEN, state


def kept(keep: Callable[[Tables, Transaction], None], present: Store, saved: Store) -> Tables:
    saved.write(100, partial(keep, copy_access(present.tables)))
    return saved.tables


def test_the_logins_are_the_present_ones_and_displace_only_a_token_with_their_accessor() -> None:
    namesake = replace(TOKEN, accessor_id=LOGIN.accessor_id, secret_id=ID(1))
    ended = replace(LOGIN, accessor_id=ID(7), secret_id=ID(8))
    tables = kept(keep_logins, state([LOGIN]), state([TOKEN, namesake, ended]))
    assert TOKENS.rows(tables).keys() == {TOKEN.secret_id, LOGIN.secret_id}


def test_the_format_of_intentions_is_kept_with_them_and_other_metadata_go_back() -> None:
    present, saved = (
        state([SystemMetadataEntry(key, value) for key in (FORMAT_KEY, "other")])
        for value in ("present", "saved")
    )
    rows = METADATA.rows(kept(keep_access, present, saved))
    assert {key: row.value for key, row in rows.items()} == {
        FORMAT_KEY: "present",
        "other": "saved",
    }


@pytest.mark.parametrize(
    ("present", "saved_token", "token"),
    [([], ID(1), ""), ([QUERY], ID(1), QUERY.token), ([QUERY], "", "")],
)
def test_a_query_that_had_a_token_gets_the_present_one_and_no_other_query_gets_any(
    present: list[Any], saved_token: str, token: str
) -> None:
    tables = kept(keep_access, state(present), state([replace(QUERY, token=saved_token)]))
    assert [row.token for row in QUERIES.rows(tables).values()] == [token]


def test_a_newer_shared_prefix_is_served_only_if_the_snapshot_must_have_all_its_keys() -> None:
    def with_prefix(record: SharedPrefix) -> Store:
        return state([SystemMetadataEntry(record_key("a/"), SHARED_PREFIXES.encode(record))])

    for is_original, is_promoted, is_saved in product((False, True), repeat=3):
        record = SharedPrefix("a/", "present", is_original, replaces_promoted=is_promoted)
        saved = with_prefix(replace(record, id="saved")) if is_saved else Store()
        prefixes = kept(keep_access, with_prefix(record), saved).shared_prefixes
        expected = ["saved"] if is_saved else ["present"] * (is_original and not is_promoted)
        assert [row.id for row in prefixes.values()] == expected


def test_a_directory_keeps_its_present_checkouts_and_the_rest_of_its_record_goes_back() -> None:
    def with_record(revision: str) -> Store:
        store = Store()
        record = DirectoryRecord("d", revision, checkouts=(Checkout(revision),))
        store.write(1, lambda tx: directories.put(tx, record))
        return store

    tables = kept(keep_checkouts, with_record("present"), with_record("saved"))
    expected = DirectoryRecord("d", "saved", checkouts=(Checkout("present"),))
    assert directories.stored_records(tables) == {"d": expected}
