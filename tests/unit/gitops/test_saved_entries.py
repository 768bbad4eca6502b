"""Entries as people save them, with the real handlers and state."""

import json
from pathlib import Path

import pytest

from tests.support.edge_entries import protocol
from tests.support.gitops.desk import Desk
from tests.support.simulation.commands import run_command

SHOP = 'kind = "service-defaults"\nname = "shop"\nmeta { owner = "Zoë" }\n'
MENU = 'kind = "service-intentions"\nname = "menu"\nsources { name = "guest" action = "allow" }\n'
BANK = MENU.replace("menu", "bank").replace("guest", "till")
MENU_JSON = json.dumps(
    {
        "Kind": "service-intentions",
        "Name": "menu",
        "Sources": [{"Name": "guest", "Action": "allow"}],
    }
)
BANK_JSON = MENU_JSON.replace("menu", "bank").replace("guest", "till")


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    return Desk(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        ((MENU + BANK).encode(), "several entries"),
        (f"{MENU_JSON}\n{BANK_JSON}".encode(), "a second document begins in line 2"),
        (f"[{MENU_JSON}, {BANK_JSON}]".encode(), "it is a list"),
        (f"{MENU_JSON[:-1]}, {BANK_JSON[1:]}".encode(), '"Kind" twice'),
        (MENU.replace("}", 'name = "till" action = "deny" }').encode(), "two names"),
        (SHOP.encode("cp1252"), "line 3 is not UTF-8 text: save it as UTF-8"),
        (SHOP.replace("ë", r"\udceb").encode(), "not valid Unicode"),
        (SHOP.replace('"shop"', "“shop”").encode(), "At 2:8: illegal char: found a left double"),
        (SHOP.replace('shop"', "shop”").encode(), 'Replace it with a plain "'),
        (SHOP.replace("name", "\u00a0name").encode(), "no-break space (U+00A0)"),
        (f"// Menu\n{MENU_JSON}".encode(), "JSON has no comments"),
        (f"```json\n{MENU_JSON}\n```".encode(), "remove the lines with ```"),
        (MENU_JSON.replace("]", ",]").encode(), "comma"),
        (f"{SHOP}max_inbound_connections = 1e999".encode(), "infinite number"),
        (MENU_JSON.replace('"menu"', "“menu”").encode(), 'Replace it with a plain "'),
    ],
)  # fmt: skip
async def test_a_file_that_would_be_misread_is_refused_with_the_cause(
    desk: Desk, data: bytes, cause: str
) -> None:
    (path := desk.root / "entry.hcl").write_bytes(data)
    written = await run_command(["config", "write", "-http-addr=127.0.0.1:1", str(path)], "secret")
    assert written.status == 1
    for output in (written.output, await desk.refused("apply"), await desk.refused("export")):
        assert "entry.hcl" in output
        assert cause in output
    assert not desk.primary.state()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_a_directory_from_windows_is_applied(desk: Desk, encoding: str) -> None:
    (desk.root / "SHOP.HCL").write_text(SHOP, encoding=encoding, newline="\r\n")
    await desk.run("apply")
    assert desk.primary.state()["service-defaults", "shop"]["Meta"] == {"owner": "Zoë"}
    await desk.run("diff")


@pytest.mark.parametrize("name", ["second.hcl.txt", "second.txt", "second", "second.hlc"])
async def test_a_misnamed_file_is_mentioned_and_its_entry_is_not_pruned(
    desk: Desk, name: str
) -> None:
    desk.hold([protocol("first")])
    (path := desk.root / "second.hcl").write_text(SHOP, encoding="utf-8")
    await desk.run("apply")
    path.rename(desk.root / name)
    assert f"were not read: {desk.root / name}" in (await desk.run("apply")).output
    assert "would delete the service-defaults shop" in await desk.refused("apply -prune -yes")
    await desk.run("diff -prune", 2)


async def test_a_backup_or_a_note_does_not_hold_up_pruning(desk: Desk) -> None:
    await desk.order(protocol("first"), protocol("shop"))
    (desk.root / "1.json").rename(desk.root / "1.json.bak")
    (desk.root / "notes.txt").write_text("Each kind has a folder.")
    assert "not read" not in (await desk.run("apply -prune")).output
    assert set(desk.primary.state()) == {("service-defaults", "first")}


@pytest.mark.parametrize(
    ("text", "cause"),
    [(b"b\xfcro", b"line 1 is not UTF-8"), (rb"b\udcfcro", b"is not valid Unicode")],
)
@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "a", "Meta": {"b": "TEXT"}}),
        ("PUT", "/v1/internal/config/transaction", {"Changes": [{"Name": "TEXT"}]}),
        ("POST", "/v1/connect/intentions", {"SourceName": "TEXT", "DestinationName": "a", "Action": "deny"}),
    ],
)  # fmt: skip
async def test_http_refuses_text_that_is_not_unicode(
    desk: Desk, method: str, path: str, body: object, text: bytes, cause: bytes
) -> None:
    response = await desk.primary.send(
        method, path, json.dumps(body).encode().replace(b"TEXT", text)
    )
    assert response.status >= 400
    assert cause in response.body
    assert not desk.primary.state()


async def test_http_refuses_a_second_entry_in_one_body(desk: Desk) -> None:
    response = await desk.primary.send("PUT", "/v1/config", (MENU_JSON + BANK_JSON).encode())
    assert (response.status, desk.primary.state()) == (400, {})


async def test_http_refuses_an_infinite_number(desk: Desk) -> None:
    body = b'{"Kind": "service-defaults", "Name": "a", "MaxInboundConnections": 1e999}'
    response = await desk.primary.send("PUT", "/v1/config", body)
    assert response.status == 400
    assert b"must be a finite number" in response.body
