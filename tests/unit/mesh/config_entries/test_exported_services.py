"""`exported-services` belongs to the datacenter in which it was written (docs/design/peering.md)."""

import uuid
from pathlib import Path
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.catalog.types import RegisterRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry, ExportedServicesConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.peering import types as p
from proconsul.mesh.config_entries.bootstrap import bootstrap_config_entries
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.promotion_support import Federation, federation
from tests.support.secondary_support import Secondary
from tests.support.single_server import call, error_of, leading_server
from tests.support.waiting import until


async def add_peering(server: Server) -> None:
    peering_id = str(uuid.uuid4())
    apply = server.context.apply
    secrets = p.SecretsRequest(peering_id, generate=p.Secret(str(uuid.uuid4())))
    await apply(
        MessageType.PEERING_WRITE, p.PeeringWriteRequest(p.Peering(peering_id, "shop"), secrets)
    )
    await apply(MessageType.REGISTER, RegisterRequest(node="n1", peer_name="shop"), peer="shop")


def exports(*services: str, **fields: Any) -> ConfigEntry:
    rows = [{"Name": name, "Consumers": [{"Peer": "shop"}], **fields} for name in services]
    return from_map({"Kind": "exported-services", "Name": "default", "Services": rows})


def exported(fed: Federation) -> dict[str, set[str]]:
    found = {
        name: server.store.config_entries.of_type(ExportedServicesConfigEntry, "default").value
        for name, server in fed.servers.items()
    }
    return {name: entry.names_for("shop") for name, entry in found.items() if entry}


async def test_each_datacenter_has_its_own_exports(tmp_path: Path) -> None:
    async with federation(tmp_path) as fed:
        await fed.rpc("dc2", methods.CONFIG_ENTRY_APPLY, op="upsert", entry=exports("db"))
        await fed.write("dc1", "replicated")
        await fed.agree_on("dc1")
        assert exported(fed) == {"dc2": {"db"}}

        await fed.rpc(
            "dc2", methods.CONFIG_ENTRY_APPLY, datacenter="dc1", op="upsert", entry=exports("web")
        )
        await fed.rpc("dc2", methods.CONFIG_ENTRY_DELETE, op="delete", entry=exports())
        await fed.write("dc1", "replicated-too")
        await fed.agree_on("dc1")
        assert exported(fed) == {"dc1": {"web"}}


@pytest.mark.parametrize("is_forced", [False, True], ids=["planned", "forced"])
async def test_a_promotion_changes_no_peering_import_or_export(
    tmp_path: Path, is_forced: bool
) -> None:
    def local_state() -> list[object]:
        return [
            (t.peerings.copy(), t.peering_secrets.copy(), t.imported["shop"].nodes.copy())
            for t in (server.store.tables for server in fed.servers.values())
        ]

    async with federation(tmp_path) as fed:
        for name, server in fed.servers.items():
            await fed.rpc(name, methods.CONFIG_ENTRY_APPLY, op="upsert", entry=exports(name))
            await add_peering(server)
        before = local_state()
        if is_forced:
            fed.partition("dc1")
        await fed.promote("dc2", force=is_forced)
        await fed.agree_on("dc2", "dc2")
        fed.partition()
        await fed.write("dc2", "after")
        await fed.agree_on("dc2")
        assert exported(fed) == {"dc1": {"dc1"}, "dc2": {"dc2"}}
        assert local_state() == before
        assert not any(map(fed.conflicts, fed.servers))


async def test_a_secondary_copies_a_resolver_that_it_cannot_export_and_withholds_the_chain(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def chains() -> set[str]:
        return set(run_to_completion(secondary.store.exports.to_peer("shop", "dc2")).value.chains)

    async def resolve(**fields: Any) -> None:
        entry = from_map({"Kind": "service-resolver", "Name": "db", **fields})
        await fed.rpc("dc2", methods.CONFIG_ENTRY_APPLY, op="upsert", entry=entry)

    async with federation(tmp_path) as fed:
        secondary = fed.servers["dc2"]
        await add_peering(secondary)
        await fed.rpc("dc2", methods.CONFIG_ENTRY_APPLY, op="upsert", entry=exports("db"))
        await resolve(Redirect={"Service": "other"})
        await until(chains)

        await resolve(Failover={"*": {"Datacenters": ["dc1"]}})
        await until(lambda: "cross-datacenter failover, so peers cannot call it" in caplog.text)
        await fed.agree_on("dc1")
        assert not chains()
        with pytest.raises(ProconsulError, match='"db" contains cross-datacenter failover'):
            await fed.rpc("dc2", methods.CONFIG_ENTRY_APPLY, op="upsert", entry=exports("db", "b"))

        await resolve()
        await until(chains)


async def test_a_secondary_bootstraps_only_its_exports_and_leads_even_if_they_are_refused() -> None:
    resolver = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc1"}}
    )
    server: Any = Secondary(config_entries=(resolver, exports("db")))
    await bootstrap_config_entries(server)
    assert [row.kind for row in server.store.config_entries.all().value] == ["exported-services"]

    server = Secondary(config_entries=(exports("db"),))
    await commit_entry(server, ConfigEntryRequest("upsert", "dc2", resolver))
    await bootstrap_config_entries(server)
    assert [row.kind for row in server.store.config_entries.all().value] == ["service-resolver"]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"Consumers": []}, "must have at least one consumer"),
        ({"Consumers": [{"Peer": "*"}]}, "exporting to all peers (wildcard) is not supported"),
        ({"Consumers": [{"SamenessGroup": "g"}]}, "Sameness groups are a Consul Enterprise"),
    ],
)
async def test_an_export_that_cannot_work_is_refused(fields: dict[str, Any], error: str) -> None:
    async with leading_server() as server:
        assert error in await error_of(server, "ConfigEntry.Apply", entry=exports("web", **fields))
        await call(server, "ConfigEntry.Apply", entry=exports("web", Namespace="default"))
