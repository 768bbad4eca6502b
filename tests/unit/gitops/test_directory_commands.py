"""What `config export`, `config diff` and `config apply` do with files and secrets.

See docs/design/certificates.md.
"""

import json
import os
from copy import replace
from pathlib import Path

import pytest

from proconsul.domain.codec.json_view import json_view
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.edge.issued import issued_entry
from proconsul.domain.mesh.edge.published import AUTHOR, MARK
from proconsul.gitops.documents import EntryVersion
from tests.support.certs import TestAuthority
from tests.support.edge_entries import Json, gateway, http_route, inline_certificate, protocol
from tests.support.filled_structs import filled
from tests.support.gitops.desk import Desk, PrimaryInMemory
from tests.support.gitops.states import key_set

ORDER = {"Kind": "acme-certificate", "Name": "a", "Hostnames": ["a.test"], "AgreeToTerms": True}


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    return Desk(tmp_path, monkeypatch)


@pytest.fixture
def certificate(tmp_path: Path) -> Json:
    return inline_certificate("site", TestAuthority(tmp_path).issue("site", ["a.test"]))


def commit(desk: Desk, entry: kinds.ConfigEntry) -> None:
    """Writes as the leader does."""
    desk.primary.http.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", entry))


def names(desk: Desk) -> set[str]:
    return {name for _, name in desk.primary.state()}


def files(desk: Desk) -> dict[str, str]:
    return {str(path.relative_to(desk.root)): path.read_text() for path in desk.root.glob("*/*")}


@pytest.mark.parametrize("kind", sorted({*kinds.ENTRY_TYPES} - {kinds.BOUND_API_GATEWAY}))
def test_the_document_of_any_kind_keeps_every_field(kind: str) -> None:
    entry = filled(
        kinds.ENTRY_TYPES[kind],
        str.lower,
        r"^\.(name|status|issuance|site_disconnects)$|namespace|partition",
    ).normalize()
    version = EntryVersion(entry)
    assert EntryVersion.of(version.document).document == version.document
    texts = {part for part in json.dumps(json_view(entry), default=str).split('"') if "." in part}
    assert texts <= set(json.dumps(version.document).split('"'))


async def test_hcl_and_json_in_any_folder_are_applied_once(desk: Desk, tmp_path: Path) -> None:
    (tmp_path / "linked").mkdir()
    (tmp_path / "linked/web.hcl").write_text('kind = "service-defaults"\nname = "web"')
    (desk.root / "team").symlink_to(tmp_path / "linked")
    (desk.root / "db.json").write_text(json.dumps(protocol("db")))
    (desk.root / "README.md").write_text("Hello")
    (desk.root / ".hidden.json").write_text("{")
    assert '+  "Protocol": "http"' in (await desk.run("diff", 1)).output
    assert not names(desk)
    await desk.run("apply")
    assert names(desk) == {"web", "db"}
    index = desk.primary.context.index
    await desk.run("diff")
    await desk.run("apply")
    assert desk.primary.context.index == index


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("{", "failed to parse"),
        ("", "does not contain a kind"),
        ('kind = "service-defaults"\nname = "A"', "also has the service-defaults"),
        ('kind = "service-defaults"\nname = "b"\nspeed = "x"', 'invalid config key "speed"'),
        ('kind = "service-intentions"\nname = "b"', "At least one source"),
        ('kind = "service-router"\nname = "b"', "does not permit advanced routing"),
        ('kind = "bound-api-gateway"\nname = "b"', "only servers write"),
        ('kind = "service-defaults"\nname = "b"\nname = "c"', "several entries"),
        ('Kind = "mesh"\nkind = "service-defaults"\nname = "c"', "several entries"),
    ],
)
async def test_one_bad_file_stops_all_writes(desk: Desk, text: str, error: str) -> None:
    desk.hold([protocol("a")])
    (desk.root / "bad.hcl").write_text(text)
    output = await desk.refused("apply")
    assert "bad.hcl: " in output
    assert error in output
    await desk.run("diff", 2)


async def test_a_deletion_that_would_break_an_unmanaged_entry_is_refused(desk: Desk) -> None:
    await desk.order(protocol("web"))
    await desk.primary.write({"Kind": "service-router", "Name": "web"})
    desk.hold([protocol("db")])
    assert "Without the service-defaults web: " in await desk.refused("apply -prune")


async def test_an_empty_or_unreadable_directory_deletes_nothing_unasked(desk: Desk) -> None:
    await desk.order(protocol("web"))
    desk.hold([])
    (desk.root / "web.yaml").write_text("Kind: service-defaults")
    output = await desk.refused("apply -prune")
    assert "add -yes" in output
    assert "web.yaml" in output
    (desk.root / "team").symlink_to("nowhere")
    assert "Cannot read" in await desk.refused("apply -prune -yes")
    desk.hold([])
    await desk.run("apply -prune -yes")
    assert not names(desk)


async def test_a_pipe_is_refused_and_a_byte_order_mark_is_not(desk: Desk) -> None:
    (desk.root / "web.json").write_text(json.dumps(protocol("web")), "utf-8-sig")
    await desk.run("apply")
    os.mkfifo(desk.root / "pipe.json")
    assert "pipe.json" in await desk.refused("apply")


async def test_what_servers_and_other_commands_note_is_no_change(
    desk: Desk, certificate: Json
) -> None:
    mesh = {"Kind": "mesh", "Meta": {"proconsul-disconnect-1": '["","a","b"]'}}
    source = {"Name": "edge", "Action": "allow", "Description": AUTHOR}
    published = {"Kind": "service-intentions", "Name": "web", "Sources": [source]}
    for entry in (ORDER, mesh, published, gateway(), http_route("r") | {"Meta": MARK}):
        await desk.primary.write(entry)
    order = desk.primary.context.store.config_entries.find(ORDER["Kind"], "a")
    commit(desk, issued_entry(order, certificate["Certificate"], certificate["PrivateKey"]))
    commit(desk, from_map({"Kind": "bound-api-gateway", "Name": "edge"}))
    assert (
        "managed by proconsul services publish: service-intentions web, http-route r"
        in (await desk.run("export")).output
    )
    assert set(files(desk)) == {
        "acme-certificate/a.json",
        "api-gateway/edge.json",
    }
    assert "disconnect" not in str(files(desk))
    progress = from_map(ORDER | {"Issuance": {"Thumbprint": "x"}}).issuance
    desk.hold([{"Kind": "mesh", "ValidateClusters": True}, ORDER | {"Email": "a@b.test"}])
    renewals = [replace(order, issuance=progress)]
    desk.primary.before_write = lambda: renewals and commit(desk, renewals.pop())
    await desk.run("apply")
    state = desk.primary.state()
    assert "proconsul-disconnect-1" in state["mesh", "mesh"]["Meta"]
    assert state["acme-certificate", "a"]["Issuance"] == {"Thumbprint": "x"}


async def test_a_request_to_disconnect_at_a_site_is_no_change_either(desk: Desk) -> None:
    request = {"Generation": 1, "Source": "a", "Destination": "b", "DestinationDatacenter": "dc9"}
    await desk.primary.write({"Kind": "mesh", "SiteDisconnects": [request]})
    assert "managed by proconsul intention disconnect" in (await desk.run("export")).output
    for entries in ([{"Kind": "mesh", "ValidateClusters": True}], [protocol("web")]):
        desk.hold(entries)
        await desk.run("apply -prune")
        await desk.run("diff -prune")
        assert desk.primary.state()["mesh", "mesh"]["SiteDisconnects"] == [request]


async def test_secret_keys_are_exported_only_on_request_and_never_lost(
    desk: Desk, certificate: Json
) -> None:
    key = certificate["PrivateKey"]
    secrets = key.splitlines()[1], key_set("secret", field="k")["Local"]["JWKS"]
    entries = [
        certificate,
        {"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": key_set("secret", field="k")},
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"raw": f"before {key}after"}},
    ]
    desk.hold(entries)
    shown = (await desk.run("diff", 1)).output + (await desk.run("apply -format=json")).output
    desk.hold([])
    await desk.run("export -force")
    assert not any(secret in shown + str(files(desk)) for secret in secrets)
    for path in desk.root.glob("*/*"):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"Meta": {"a": "b"}}))
    assert "Changes applied: 3" in (await desk.run("apply")).output
    assert "hidden" not in str(desk.primary.state())
    original = desk.primary
    desk.primary = PrimaryInMemory()
    assert "in place of a key" in await desk.refused("apply -force")
    desk.primary = original
    await desk.run("export -private-keys")
    assert all(secret in str(files(desk)) for secret in secrets)
    assert {path.stat().st_mode & 0o777 for path in desk.root.glob("*/*")} == {0o600}
    desk.primary = PrimaryInMemory()
    await desk.run("apply -force")


async def test_a_secret_that_alone_differs_is_lost_on_neither_side(desk: Desk) -> None:
    old, new = (
        {"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": key_set(secret, field="k")}
        for secret in ("older", "newer")
    )
    await desk.primary.write(old)
    await desk.run("export -private-keys")
    await desk.primary.write(new)
    assert "another secret key" in await desk.refused("apply")
    assert "login.json" in await desk.refused("export")
    await desk.run("apply -force")
    assert await desk.order(new) == ["Change the jwt-provider login"]
    await desk.primary.write(old)
    assert "has changed since" in await desk.refused("apply")


async def test_an_export_with_keys_replaces_a_file_in_hcl(desk: Desk, certificate: Json) -> None:
    await desk.primary.write(certificate)
    fields = certificate | {"PrivateKey": "<hidden>"}
    lines = (f"{name} = {json.dumps(value)}" for name, value in fields.items())
    (desk.root / "site.hcl").write_text("\n".join(lines))
    await desk.run("export -private-keys")
    assert [path.name for path in desk.root.glob("site.*")] == ["site.json"]


async def test_an_export_through_an_older_agent_removes_no_file_of_a_newer_kind(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    await desk.order(ORDER)
    send = desk.primary.send

    async def send_without_the_kind(method: str, target: str, body: object) -> object:
        return await send(method, target.replace(ORDER["Kind"], "unknown"), body)

    monkeypatch.setattr(desk.primary, "send", send_without_the_kind)
    assert "upgrade them" in await desk.refused("export")
    assert (desk.root / "0.json").exists()


async def test_another_export_updates_the_files_but_keeps_unapplied_edits(desk: Desk) -> None:
    commented = '# why\nKind = "service-defaults"\nName = "same"'
    (desk.root / "team").mkdir()
    (desk.root / "team/same.hcl").write_text(commented)
    await desk.run("apply")
    for name in ("changed", "deleted", "../.x"):
        await desk.primary.write(protocol(name))
    assert "Wrote" not in (await desk.run("export")).output
    await desk.run("export -complete")
    await desk.primary.write(protocol("changed", "grpc"))
    await desk.primary.delete("service-defaults", "deleted")
    (desk.root / "team/new.json").write_text(json.dumps(protocol("new")))
    before = files(desk)
    assert "new.json" in await desk.refused("export")
    assert files(desk) == before
    (desk.root / "team/new.json").unlink()
    await desk.run("export")
    assert files(desk)["team/same.hcl"] == commented
    assert len(files(desk)) == 3
    await desk.run("diff -prune")


async def test_sites_keep_the_spelling_of_the_file_through_apply_and_export(desk: Desk) -> None:
    path = desk.root / "db.json"
    in_name = {"Name": "dc:dc1/web", "Action": "allow"}
    fields = {"Name": "till", "Action": "allow", "Datacenter": "dc1"}
    for source in {"Name": "web", "Action": "allow"}, in_name, fields:
        entry = {"Kind": "service-intentions", "Name": "db", "Sources": [source]}
        path.write_text(json.dumps(entry))
        await desk.run("apply")
        path.write_text(json.dumps(entry | {"Meta": {"is": "edited"}}))
        await desk.run("export -force")
        assert json.loads(path.read_text()) == entry
        await desk.run("diff")
