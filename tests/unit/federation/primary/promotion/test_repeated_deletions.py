"""Which of a former primary's deletions the new one repeats. All others are conflicts."""

from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.acl import types as t
from proconsul.domain.federation import deletions
from proconsul.domain.mesh.config_entries.devices import Device, DevicesConfigEntry
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.rpc import methods
from proconsul.server.writes.access_journal import pages
from tests.support.promotion_support import MASTER, Federation, federation
from tests.support.waiting import until

ONLY_API = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/api"}}]}


async def new_token(fed: Federation, **fields: Any) -> t.ACLToken:
    return await fed.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken(**fields))


async def delete_tokens(fed: Federation, *tokens: t.ACLToken, **options: str) -> None:
    for token in tokens:
        await fed.rpc("dc1", methods.ACL_TOKEN_DELETE, token_id=token.accessor_id, **options)


async def write_entry(fed: Federation, site: str, destination: str, **sources: Any) -> None:
    rows = [
        {"Name": name.replace("any", "*"), **({"Action": rule} if isinstance(rule, str) else rule)}
        for name, rule in sources.items()
    ]
    entry = from_map({"Kind": "service-intentions", "Name": destination, "Sources": rows})
    await fed.rpc(site, methods.CONFIG_ENTRY_APPLY, op="upsert", entry=entry)


async def change_row(fed: Federation, site: str, op: str, source: str, destination: str) -> None:
    row = ixn.Intention(source_name=source, destination_name=destination, action="allow")
    await fed.rpc(site, methods.INTENTION_APPLY, op=op, intention=row)


def sources(fed: Federation, destination: str, site: str = "dc2") -> set[str]:
    return {row.source_name for row in fed.servers[site].store.intentions.to(destination).all}


def has(fed: Federation, token: t.ACLToken, site: str = "dc2") -> bool:
    return fed.servers[site].store.acl.token_by_secret(token.secret_id).value is not None


async def cut_off_primary(fed: Federation) -> None:
    """Lets all sites copy everything first."""
    primary = fed.servers["dc1"].store
    await until(lambda: len(primary.tables.federation_states) == len(fed.servers))
    for name in fed.servers.keys() - {"dc1"}:
        await fed.rpc(name, methods.FEDERATION_CATCH_UP, primary="dc1")
    fed.partition("dc1")


async def heal(fed: Federation, primary: str = "dc2") -> None:
    fed.partition()
    await fed.agree_on(primary)


async def test_deletions_are_repeated_unless_the_new_primary_has_changed_the_row(
    tmp_path: Path,
) -> None:
    async with federation(tmp_path) as fed:
        leaked = await new_token(fed)
        edited = await new_token(fed)
        for source in ("gone", "sibling", "renewed", "kept"):
            await change_row(fed, "dc1", ixn.UPSERT, source, "rows")
        allowed = dict.fromkeys(("gone", "denied", "edited", "kept"), "allow")
        await write_entry(fed, "dc1", "entry", **allowed, blocked="deny")
        await cut_off_primary(fed)
        await delete_tokens(fed, leaked, edited)
        for source in ("gone", "sibling", "renewed"):
            await change_row(fed, "dc1", ixn.DELETE, source, "rows")
        await write_entry(fed, "dc1", "entry", kept="allow", denied="deny")

        await fed.promote("dc2", force=True)
        wanted = t.ACLToken(accessor_id=edited.accessor_id, description="still wanted")
        await fed.rpc("dc2", methods.ACL_TOKEN_SET, acl_token=wanted)
        await change_row(fed, "dc2", ixn.DELETE, "renewed", "rows")
        await change_row(fed, "dc2", ixn.UPSERT, "renewed", "rows")
        allowed["edited"] = {"Action": "allow", "Description": "still wanted"}
        await write_entry(fed, "dc2", "entry", **allowed, blocked="deny", added="allow")
        await heal(fed)

        for site in ("dc1", "dc2"):
            assert (has(fed, leaked, site), has(fed, edited, site)) == (False, True)
            assert sources(fed, "rows", site) == {"renewed", "kept"}
            assert sources(fed, "entry", site) == {"edited", "kept", "blocked", "added"}
        assert fed.conflicts("dc1") >= {
            (f"{edited.accessor_id} still wanted", "missing-here"),
            ("service-intentions/entry", "different"),
        }


async def test_a_deletion_concerns_only_its_site_and_a_member_that_left_a_group_stays_out(
    tmp_path: Path,
) -> None:
    async def write(raw: dict[str, Any]) -> None:
        await fed.rpc("dc1", methods.CONFIG_ENTRY_APPLY, op="upsert", entry=from_map(raw))

    async def write_all(members: list[str], sites: list[str]) -> None:
        for name in ("opening", "closing"):
            await write({"Kind": "datacenter-group", "Name": name, "Datacenters": members})
        rows = [
            {"Name": "web", "Action": "allow", "DestinationGroup": "opening"},
            {"Name": "api", "Action": "deny", "DestinationGroup": "closing"},
            *({"Name": "web", "Action": "allow", "DestinationDatacenter": site} for site in sites),
        ]
        await write({"Kind": "service-intentions", "Name": "db", "Sources": rows})

    async with federation(tmp_path) as fed:
        await write_all(["a", "b"], ["", "c", "d"])
        await cut_off_primary(fed)
        await write_all(["a"], ["", "d"])
        await fed.promote("dc2", force=True)
        await heal(fed)
        store = fed.servers["dc2"].store
        assert {str(scope_of(row)) for row in store.intentions.to("db").all} == {
            "", "dc:d", "group:opening", "group:closing"
        }  # fmt: skip
        assert store.config_entries.group("opening").datacenters == ["a"]
        assert store.config_entries.group("closing").datacenters == ["a", "b"]
        assert ("datacenter-group/closing", "different") in fed.conflicts("dc1")


async def test_removed_devices_and_ports_stay_out_unless_the_new_primary_declares_them_again(
    tmp_path: Path,
) -> None:
    async def declare(primary: str, **addresses: str) -> None:
        devices = [
            {"Name": name, "Address": host, "Ports": ports.split(",")}
            for name, address in addresses.items()
            for host, ports in [address.split(":")]
        ]
        entry = from_map({"Kind": "devices", "Name": "shop", "Devices": devices})
        await fed.rpc(primary, methods.CONFIG_ENTRY_APPLY, op="upsert", entry=entry)

    earlier = {"gone": "a:1", "moved": "b:1", "fewer": "c:1-3", "again": "d:1", "back": "e:1,2"}
    async with federation(tmp_path) as fed:
        await declare("dc1", **earlier, wanted="f:1")
        await cut_off_primary(fed)
        await declare("dc1", moved="z:1", fewer="c:1,3")
        await declare("dc1", moved="z:1", fewer="c:1,3", again="d:1", back="e:2")
        await fed.promote("dc2", force=True)
        await declare("dc2", **earlier)
        await declare("dc2", **earlier, wanted="f:1", added="g:1")
        await heal(fed)
        for site in ("dc1", "dc2"):
            devices = fed.servers[site].store.config_entries.devices("shop").devices
            assert {row.name: str(row.port_list) for row in devices} == {
                "fewer": "1,3", "again": "1", "back": "2", "wanted": "1", "added": "1"
            }  # fmt: skip


def test_a_device_that_loses_its_last_tcp_port_stays_valid() -> None:
    hmi = Device(
        name="hmi", address="hmi.test", ports=["443", "161/udp"], protocol="http", tls=True
    )
    entry = DevicesConfigEntry(name="shop", devices=[hmi])
    gone = deletions.AccessKey(datacenter="shop", device="hmi", address="hmi.test", ports="443")
    reduced = deletions.without_ports(entry, {gone})
    assert list(reduced.problems()) == []
    assert reduced.devices == [Device(name="hmi", address="hmi.test", ports=["161/udp"])]


async def test_a_source_with_permissions_stays_if_its_deletion_would_allow_more(
    tmp_path: Path,
) -> None:
    async with federation(tmp_path) as fed:
        for name in ("open", "closed"):
            await fed.write("dc1", name)
        await write_entry(fed, "dc1", "open", web=ONLY_API, any="allow")
        await write_entry(fed, "dc1", "closed", web=ONLY_API, other="allow")
        await cut_off_primary(fed)
        await write_entry(fed, "dc1", "open", any="allow")
        await write_entry(fed, "dc1", "closed", other="allow")
        await fed.promote("dc2", force=True)
        await heal(fed)
        assert (sources(fed, "open"), sources(fed, "closed")) == ({"web", "*"}, {"other"})
        assert fed.conflicts("dc1") == {("service-intentions/open", "different")}


async def test_the_last_management_token_and_replication_tokens_in_use_stay(tmp_path: Path) -> None:
    async with federation(tmp_path, 3) as fed:
        rules = t.ACLPolicy(name="replication", rules=t.MANAGEMENT_RULES)
        policy = await fed.rpc("dc1", methods.ACL_POLICY_SET, policy=rules)
        tokens = {
            name: await new_token(fed, policies=[t.ACLLink(policy.id)])
            for name in (*fed.servers, "unused")
        }
        fed.replication_tokens |= {name: row.secret_id for name, row in tokens.items()}
        management = [t.ACLLink(t.POLICY_MANAGEMENT_ID)]
        spare = await new_token(fed, policies=management)
        master = fed.servers["dc1"].store.acl.token_by_secret(MASTER).value
        await cut_off_primary(fed)
        successor = await new_token(fed, policies=management)
        await delete_tokens(fed, spare, master, *tokens.values(), token=successor.secret_id)
        await fed.promote("dc2", force=True)
        await heal(fed)
        assert {name for name, row in tokens.items() if has(fed, row)} == {"dc1", "dc2", "dc3"}
        assert (has(fed, spare), has(fed, master)) == (False, True)
        assert (tokens["dc3"].accessor_id, "missing-here") in fed.conflicts("dc1")


async def test_a_row_that_is_missing_without_a_recorded_deletion_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletions, "PAGES", 2)
    monkeypatch.setattr(deletions, "PAGE_CHANGES", 2)
    async with federation(tmp_path) as fed:
        tokens = [await new_token(fed) for _ in range(5)]
        await cut_off_primary(fed)
        await delete_tokens(fed, *tokens)
        assert [page.number for page in pages(fed.servers["dc1"].store)] == [1, 2]
        await fed.promote("dc2", force=True)
        await heal(fed)
        assert [has(fed, token) for token in tokens] == [True, True, False, False, False]
        assert fed.conflicts("dc1") == {(row.accessor_id, "missing-here") for row in tokens[:2]}


@pytest.mark.ci
async def test_deletions_reach_the_successor_of_the_new_primary(tmp_path: Path) -> None:
    async with federation(tmp_path, 3) as fed:
        leaked = await new_token(fed)
        await write_entry(fed, "dc1", "gone", web="allow", kept="allow")
        await write_entry(fed, "dc1", "renewed", web="allow", kept="allow")
        await cut_off_primary(fed)
        await delete_tokens(fed, leaked)
        for destination in ("gone", "renewed"):
            await write_entry(fed, "dc1", destination, kept="allow")
        await fed.stop("dc1")
        await fed.promote("dc2", force=True)
        await fed.agree_on("dc2")
        await write_entry(fed, "dc2", "renewed", web="allow")
        await fed.promote("dc3")
        await fed.agree_on("dc3")
        await fed.start("dc1")
        await heal(fed, "dc3")
        assert not has(fed, leaked, "dc3")
        assert (sources(fed, "gone", "dc3"), sources(fed, "renewed", "dc3")) == ({"kept"}, {"web"})
