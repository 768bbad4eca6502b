"""Entries and sources that only one of the two programs implements (docs/design/compatibility.md)."""

import pytest

from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, IndexedConfigEntries
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc import methods
from proconsul.state.fsm import Fsm
from proconsul.state.restore import split_records
from proconsul.util.errors import ProconsulError
from tests.support.enrolment_support import ROOT, Cluster, started_primary
from tests.support.http_in_memory import HttpInMemory

cluster = pytest.fixture(started_primary, name="cluster")


async def test_a_kept_entry_can_be_deleted_but_not_written(cluster: Cluster) -> None:
    server = cluster.first
    kind = "sameness-group"

    def request(op: str, token: str = ROOT) -> ConfigEntryRequest:
        given = ConfigEntryRequest(op, "dc1", to_delete(kind, "edge", 1), token)
        return ConfigEntryRequest.from_wire(given.to_wire())

    await commit_entry(server.context, request(c.UPSERT))
    with pytest.raises(ProconsulError, match="Sameness groups"):
        await server.call(methods.CONFIG_ENTRY_APPLY, request(c.UPSERT))
    with pytest.raises(ProconsulError, match="Permission denied"):
        await server.call(methods.CONFIG_ENTRY_DELETE, request(c.DELETE, token=""))
    assert not (await server.call(methods.CONFIG_ENTRY_DELETE, request(c.DELETE_CAS))).deleted
    assert server.store.config_entries.all(kind).value
    assert (await server.call(methods.CONFIG_ENTRY_DELETE, request(c.UPSERT))).deleted
    assert not server.store.tables.kept


def test_our_own_kind_survives_a_snapshot_in_a_record_that_cannot_stop_consul() -> None:
    fsm = Fsm()
    entry = c.ENTRY_TYPES[c.SERVICE_FAILOVER](name="web").normalize()
    request = ConfigEntryRequest(c.UPSERT, "dc1", entry)
    fsm.apply(1, encode_command(MessageType.SERVICE_INTENTIONS, request))
    chunks = list(fsm.snapshot())
    types = {record[0] for batch in split_records(chunks) for record in batch}
    assert MessageType.CONFIG_ENTRY not in types
    fsm.restore(chunks)
    assert fsm.store.config_entries.find(c.SERVICE_FAILOVER, "web")
    assert not fsm.store.metadata.has_rows()


@pytest.mark.parametrize(("acls", "statuses"), [(False, [501, 501, 404]), (True, [200, 404, 404])])
async def test_kept_entries_are_named_to_their_readers(acls: bool, statuses: list[int]) -> None:
    kind = "sameness-group"
    entry = to_delete(kind, "edge", 0)
    path = f"/v1/config/{kind}"
    server = HttpInMemory(acls=acls, has_all_reads=True)
    token = ACLToken(accessor_id="11111111-1111-1111-1111-111111111111", secret_id="app")
    server.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token]))
    assert (await server.send_request(path, "app")).body.strip() == b"[]"
    server.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest(c.UPSERT, "dc1", entry))
    responses = [await server.send_request(path + name, "app") for name in ("", "/edge", "/other")]
    assert [response.status for response in responses] == statuses
    assert (b"edge" in responses[0].body) != acls
    listed = IndexedConfigEntries(kind=kind, entries=(entry,))
    assert IndexedConfigEntries.from_wire(listed.to_wire()) == listed
