"""Every release encodes a replicated row alike. Otherwise the digests of two sites would never agree.

`row_vectors.json` has rows as release 0.4.0 has stored them, and the hashes that it has derived from them.
Never change a vector. A new field must be left out of the encoding while it is not in use, as `Later` is.
For a new kind, append what `stored_rows` and `hashes` return in the first release that has it.
"""

import json
from base64 import b64decode, b64encode
from copy import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from proconsul.compat.releases import BASELINE, THIS_BUILD, Release
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.base import bytes_of, decode, encode, raw_bytes, raw_time
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.sync import KnownRows, UnitChangesRequest
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.directories import DIRECTORIES, DirectoryRecord
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.federation.sync import publisher
from proconsul.federation.sync.acl_rows import ACL_TABLES
from proconsul.rpc.table import Call
from proconsul.state.table import INTENTIONS, POLICIES, ROLES, TOKENS
from tests.support.endpoint_support import authorizer_for
from tests.support.filled_structs import filled
from tests.support.replication_support import RULES, Pair

pytestmark = pytest.mark.virtual_time

VECTORS = Path(__file__).with_name("row_vectors.json")
TABLES = {"intention": INTENTIONS, "policy": POLICIES, "role": ROLES, "token": TOKENS}
ALL_BUCKETS = raw_bytes(bytes(range(256)))
CALLERS = {"dc2": Call(authorizer_for(RULES), None), "shop": Call(NOBODY, None, "shop")}


def stored_rows() -> list[tuple[str, str]]:
    """Returns the kind and the encoding of an empty and of a filled row of each kind."""

    def pair(struct: type, omitted: str = "^$", **fields: Any) -> list[Any]:
        whole = filled(struct, lambda path: path[-2:], omitted)
        return [replace(row, create_index=3, modify_index=4, **fields) for row in (struct(), whole)]

    def uuid(number: int) -> str:
        return f"{number:08}-aaaa-4aaa-8aaa-aaaaaaaaaaaa"

    rows = [("directory", filled(DirectoryRecord, lambda path: path[-2:]))]
    for kind in sorted(c.ENTRY_TYPES.keys() - c.LOCAL_KINDS):
        for number, row in enumerate(pair(c.ENTRY_TYPES[kind], "json_web_key_set", kind=kind)):
            rows.append((kind, replace(row, name=f"name{number}")))
    grants = {"service_identities": [t.ACLServiceIdentity("web")]}
    links = {"policies": [t.ACLLink(uuid(1), "name")]}
    for kind, struct, fields in (
        ("intention", Intention, {}),
        ("policy", t.ACLPolicy, {"datacenters": None}),
        ("role", t.ACLRole, grants | links),
    ):
        for number, row in enumerate(pair(struct, **fields), 1):
            rows.append((kind, replace(row, id=uuid(number))))
    tokens = pair(
        t.ACLToken, "expiration|rules", raw_create_time=raw_time(10**18), **grants, **links
    )
    for number, row in enumerate(tokens, 1):
        rows.append(("token", replace(row, accessor_id=uuid(number), secret_id=uuid(number + 2))))
    return [(kind, b64encode(encode(row)).decode()) for kind, row in rows]


async def hashes(stored: list[tuple[str, str]], release: Release = THIS_BUILD) -> dict[str, str]:
    """Returns the hash of each row and the digest of each tree that a full member and a branch get."""
    primary = Pair(0, {}).primary
    primary.membership.learn(Membership.of(Roles(confined={"shop": 0})))
    tables = primary.store.tables
    for kind, data in stored:
        if kind == "directory":
            record = decode(b64decode(data), DirectoryRecord)
            key = DIRECTORIES.key(record.id)
            tables.portable_records[key] = SystemMetadataEntry(key, DIRECTORIES.encode(record))
        elif table := TABLES.get(kind):
            row = decode(b64decode(data), table.type)
            key = row.secret_id if table is TOKENS else row.id
            tables.rows.setdefault(table.record, {})[key] = row
        else:
            entry = decode(b64decode(data), c.ENTRY_TYPES[kind])
            tables.config_entries[kind, entry.name] = entry
    found = {}
    for site, call in CALLERS.items():
        for kinds in (publisher.CONFIG_KINDS, ACL_TABLES):
            request = UnitChangesRequest(
                site=site,
                kinds=list(map(str, kinds)),
                known=[KnownRows(kind.prefix) for kind in kinds],
                capabilities=release.capabilities.to_tag(),
            )
            empty = await primary.publisher.changes(request, call)
            every_bucket = [
                KnownRows(tree.share.prefix, tree.share.version.digest, ALL_BUCKETS)
                for tree in empty.shares
            ]
            whole = await primary.publisher.changes(replace(request, known=every_bucket), call)
            for tree in whole.shares:
                found[f"{site} {tree.share.prefix}"] = tree.share.version.digest
                for row in tree.rows or ():
                    found[f"{site} {row.key}"] = sha256(bytes_of(row.raw_value)).hexdigest()[:8]
    return found


@pytest.mark.parametrize("site", [THIS_BUILD, BASELINE], ids=["current", "reduced"])
async def test_rows_and_digests_are_those_of_the_release_that_wrote_the_vectors(
    site: Release,
) -> None:
    vectors = json.loads(VECTORS.read_text(encoding="utf-8"))
    # The digests cover only the kinds that the oldest release can store.
    later = {kind for kind, row in c.ENTRY_TYPES.items() if not BASELINE.has(row.NEEDS)}
    found = await hashes([row for row in vectors["stored"] if row[0] not in later], site)
    of_later = await hashes([row for row in vectors["stored"] if row[0] in later])
    rows = {key: value for key, value in of_later.items() if not key.endswith("/")}
    assert rows | found == vectors["hashes"]


def test_every_kind_has_a_vector() -> None:
    vectors = json.loads(VECTORS.read_text(encoding="utf-8"))
    assert {kind for kind, _ in vectors["stored"]} == {kind for kind, _ in stored_rows()}
