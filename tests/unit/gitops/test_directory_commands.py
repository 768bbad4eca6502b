"""What `config export`, `config diff` and `config apply` read, replace and delete (ADR 85)."""

from __future__ import annotations

import json
import os
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from proconsul.client import Client
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.edge.issued import issued_entry
from proconsul.gitops.documents import EntryVersion
from proconsul.publishing.changes import AUTHOR, MARK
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
        kinds.ENTRY_TYPES[kind], str.lower, r"^\.(name|status|issuance)$|namespace|partition"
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
    assert "The primary's service-router web" in await desk.refused("apply -prune")


async def test_prune_deletes_only_what_the_directory_has_exported_or_written(desk: Desk) -> None:
    for entry in (protocol("exported"), protocol("added") | {"Meta": MANAGED_BY}):
        await desk.primary.write(entry)
    await desk.run("export -all")
    await desk.primary.write(protocol("by-hand"))
    await desk.order(protocol("theirs"), flags="-owner=other -prune=false")
    await desk.order(protocol("written"), flags="-prune=false")
    desk.hold([protocol("kept")])
    assert "only -prune deletes them" in (await desk.run("apply")).output
    assert len(names(desk)) == 6
    assert "service-defaults by-hand" in (await desk.run("apply -prune")).output
    assert names(desk) == {"added", "by-hand", "theirs", "kept"}
    await desk.primary.write(protocol("exported"))
    await desk.run("apply -prune")
    assert "exported" in names(desk)


async def test_an_equal_entry_is_adopted_so_that_prune_finds_it_later(desk: Desk) -> None:
    await desk.primary.write(protocol("web"))
    desk.hold([protocol("web")])
    await desk.run("diff")
    assert await desk.order(protocol("web")) == ["Adopt the service-defaults web"]
    assert (await desk.order(protocol("db")))[-1] == "Delete the service-defaults web"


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


@pytest.mark.parametrize(
    ("folder", "kept", "is_asked"),
    [("other", "new", True), ("policy/team", "web", True), ("copy", "web", False)],
)
async def test_prune_in_a_wrong_directory_needs_a_confirmation(
    desk: Desk, tmp_path: Path, folder: str, kept: str, is_asked: bool
) -> None:
    await desk.order(protocol("web"), protocol("db"))
    desk.root = tmp_path / folder
    desk.root.mkdir()
    desk.hold([protocol(kept)])
    await desk.run("apply")
    if is_asked:
        assert "from the directory policy" in await desk.refused("apply -prune")
    await desk.run("apply -prune" + " -yes" * is_asked)
    assert names(desk) == {kept}


async def test_another_clone_continues_without_force(desk: Desk, tmp_path: Path) -> None:
    await desk.order(protocol("web"))
    desk.root = tmp_path / "clone"
    desk.root.mkdir()
    assert await desk.order(protocol("web", "grpc")) == ["Change the service-defaults web"]


@pytest.mark.parametrize("has_file", [True, False])
@pytest.mark.parametrize("is_exported", [True, False])
async def test_an_intention_that_was_added_by_hand_is_not_undone_without_force(
    desk: Desk, has_file: bool, is_exported: bool
) -> None:
    entry = {
        "Kind": "service-intentions",
        "Name": "db",
        "Sources": [{"Name": "*", "Action": "allow"}],
    }
    if is_exported:
        await desk.call(lambda api: api.intention.create(body=_row("*", "allow")))
        await desk.run("export")
        assert (await desk.run("apply -prune")).output == "==> Nothing to change\n"
    else:
        await desk.order(entry)
    await desk.call(lambda api: api.intention.create(body=_row("thief", "deny")))
    desk.hold([protocol("web"), *[entry] * has_file])
    assert "db has changed since it was exported or applied" in await desk.refused("apply -prune")
    assert "needs -force" in (await desk.run("diff -prune", 1)).output
    output = (await desk.run("apply -prune -force")).output
    assert ("intention disconnect '*' db" in output) != has_file
    assert "thief" not in str(desk.primary.state())


def _row(source: str, action: str) -> Json:
    return {"SourceName": source, "DestinationName": "db", "SourceType": "consul", "Action": action}


@pytest.mark.parametrize("meta", [{}, MANAGED_BY, MARK, {"proconsul-applied": "other 0"}])
async def test_an_entry_of_somebody_else_is_replaced_only_by_force(desk: Desk, meta: Json) -> None:
    await desk.primary.write(protocol("web") | {"Meta": meta})
    desk.hold([protocol("web", "grpc")])
    assert "add -force" in await desk.refused("apply")
    await desk.run("apply -force")
    assert await desk.order(protocol("web")) == ["Change the service-defaults web"]


@pytest.mark.parametrize("written", ["b", "c"])
async def test_a_change_between_two_writes_stops_the_command(desk: Desk, written: str) -> None:
    await desk.order(protocol("b"))
    desk.hold([protocol(name, "grpc") for name in "abc"])
    other = from_map(protocol(written, "http2"))
    desk.primary.after_write = lambda: commit(desk, other)
    assert (
        f"service-defaults {written} was changed meanwhile" in (await desk.run("apply", 1)).output
    )
    assert desk.primary.state()["service-defaults", written]["Protocol"] == "http2"


async def test_a_wildcard_is_not_written_if_the_denial_before_it_has_vanished(desk: Desk) -> None:
    denial = {
        "Kind": "service-intentions",
        "Name": "db",
        "Sources": [{"Name": "a", "Action": "deny"}],
    }
    desk.hold([denial, denial | {"Name": "*", "Sources": [{"Name": "a", "Action": "allow"}]}])
    other = from_map(denial | {"Sources": [{"Name": "b", "Action": "deny"}]}).normalize()
    desk.primary.after_write = lambda: commit(desk, other)
    assert "was changed meanwhile" in (await desk.run("apply", 1)).output
    assert names(desk) == {"db"}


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
        "mesh/mesh.json",
        "api-gateway/edge.json",
    }
    assert "disconnect" not in str(files(desk))
    progress = from_map(ORDER | {"Issuance": {"Thumbprint": "x"}}).issuance
    desk.hold([{"Kind": "mesh", "ValidateClusters": True}, ORDER | {"Email": "a@b.test"}])
    desk.primary.after_write = lambda: (
        "Email" in desk.primary.state()["acme-certificate", "a"]
        or commit(desk, replace(order, issuance=progress))
    )
    await desk.run("apply")
    state = desk.primary.state()
    assert "proconsul-disconnect-1" in state["mesh", "mesh"]["Meta"]
    assert state["acme-certificate", "a"]["Issuance"] == {"Thumbprint": "x"}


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
    await desk.run("export")
    assert not any(secret in shown + str(files(desk)) for secret in secrets)
    for path in desk.root.glob("*/*"):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"Meta": {"a": "b"}}))
    assert "Changes applied: 3" in (await desk.run("apply")).output
    assert "hidden" not in str(desk.primary.state())
    original = desk.primary
    desk.primary = PrimaryInMemory()
    assert (await desk.refused("apply")).count("in place of a key") == 3
    desk.primary = original
    await desk.run("export -private-keys")
    assert all(secret in str(files(desk)) for secret in secrets)
    assert {path.stat().st_mode & 0o777 for path in desk.root.glob("*/*")} == {0o600}
    desk.primary = PrimaryInMemory()
    await desk.run("apply")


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
    await desk.run("export")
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


@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize("deleted", ["older", "newer"])
async def test_an_intention_that_is_deleted_just_before_the_write_stops_the_command(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, deleted: str, is_pruned: bool
) -> None:
    for source in ("older", "newer"):
        await desk.call(partial(_allow, source))
    await desk.run("export")
    sources = [{"Name": name, "Action": "allow"} for name in ("older", "newer", "third")]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    desk.hold([] if is_pruned else [entry])
    send = desk.primary.send

    async def send_after_a_deletion(method: str, target: str, body: object) -> object:
        if method != "GET":
            await send("DELETE", f"/v1/connect/intentions/exact?source={deleted}&destination=db")
        return await send(method, target, body)

    monkeypatch.setattr(desk.primary, "send", send_after_a_deletion)
    assert "was changed meanwhile" in (await desk.run("apply -prune -yes", 1)).output
    assert len(desk.primary.state()["service-intentions", "db"]["Sources"]) == 1


def _allow(source: str, api: Client) -> None:
    api.intention.create(body=_row(source, "allow"))
