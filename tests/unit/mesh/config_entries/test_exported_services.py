"""`exported-services` belongs to the datacenter in which it was written (ADR 46)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry, ExportedServicesConfigEntry
from proconsul.rpc import methods
from tests.support.promotion_support import Federation, federation
from tests.support.single_server import call, error_of, leading_server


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
