"""What arrives at each kind of receiver, and what a failure discloses. All receivers are on loopback."""

import email
import email.policy
import json
import logging
import re
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests

from proconsul.config.debug_config import debug_config
from proconsul.config.load import load_config
from proconsul.diagnostics.alerts import receivers, transport
from proconsul.diagnostics.alerts.decision import AlertDifference
from proconsul.diagnostics.alerts.errors import DeliveryError, InvalidReceiverError
from proconsul.diagnostics.alerts.problems import ProblemKey
from proconsul.diagnostics.alerts.wording import AlertMessage, inert, message_of
from proconsul.domain.diagnosis.causes import services
from proconsul.domain.federation.remedies import investigate
from proconsul.util.errors import ConfigError
from tests.support.alert_receiver import AlertReceiver, alert_receiver

SECRET = "s3cretS3cret"
HOSTILE = (
    "<!channel>", "<@U1>", "@everyone", "<at>boss</at>", "[pay](https://evil.example)", "evil.example",
    "<a href=x>", "**bold**", "_slanted_", "~~gone~~", "||secret||", "`code`", "#general", ":smile:",
    "mailto:boss", "203.0.113.7/pay", "evil\u3002example", "\u202egnp", "x\r\nBcc: boss", "/start", "&lt;",
)  # fmt: skip


def about(*names: str, site: str = "shop") -> dict[ProblemKey, Any]:
    return {
        ProblemKey(site, "service", name): services.DOWN.found(
            f"the check of {name} fails", datacenter=site, node=name, service=name
        )
        for name in names
    }


def hostile_message() -> AlertMessage:
    return message_of(AlertDifference(about(" ".join(HOSTILE)), {}, 0))


@pytest.fixture
def receiver() -> Iterator[AlertReceiver]:
    with alert_receiver() as server:
        yield server


@pytest.mark.parametrize("name", HOSTILE)
def test_a_hostile_name_stays_text(name: str) -> None:
    title, body, _ = message_of(AlertDifference(about(name), about(f"x {name}"), 0))
    assert name not in title + body
    assert not re.search(r"[<>@*`~|#&\\\r]|://|\w\.[a-z]|\]\(", title + body)


@pytest.mark.parametrize(
    "string", ["till_2-a", "k\u00fcche", "for 1.5 s (since 12:30:05).", "dc1/hub"]
)
def test_ordinary_text_is_unchanged(string: str) -> None:
    assert inert(string) == string


def test_an_address_stays_readable() -> None:
    assert inert("10.20.30.40:502 plc.local") == "10.20[.]30[.]40:502 plc[.]local"


def test_a_message_says_why_and_what_to_do() -> None:
    assert message_of(AlertDifference(about("till"), {}, 2)).body.split("\n\n") == [
        "Problem: in shop, till is down",
        "Why: the check of till fails",
        "What to do: Start or repair till on till in shop.",
        "Still open: 2 earlier problems.",
        "For details, run: proconsul federation status shop",
    ]


def test_a_command_is_never_shown_changed() -> None:
    finding = services.DOWN.found(remedy=investigate("run `proconsul join hub.example.com`"))
    assert "join" not in message_of(AlertDifference({ProblemKey("shop"): finding}, {}, 0)).body


def test_many_problems_fit_into_one_message_that_names_each_site() -> None:
    problems = about(*(f"{n}{'x.y' * 99}" for n in range(200)), site="a") | about("till", site="z")
    title, body, _ = message_of(AlertDifference(problems, {}, 0))
    assert title == "201 new problems"
    assert "in z, till is down" in body
    assert f"And {201 - body.count('Problem:')} more." in body
    assert len(title + body) < 2000


@pytest.mark.ci
@pytest.mark.parametrize(
    "url",
    [
        "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ",
        "discord://123456789012345678/" + "a" * 64,
        "workflows://127.0.0.1:443/workflow/signature",
        "ntfy://127.0.0.1/topic?mode=private",
        "json://127.0.0.1/chat",
    ],
    ids=lambda url: url.partition(":")[0],
)
def test_no_mention_link_or_markup_arrives(
    url: str, receiver: AlertReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = requests.Session.request

    def to_loopback(session: requests.Session, method: str, url: str, **options: Any) -> Any:
        return request(session, method, f"http://{receiver.address}{urlsplit(url).path}", **options)

    monkeypatch.setattr(requests.Session, "request", to_loopback)
    transport.send(url, hostile_message())
    ((_, payload),) = receiver.accepted
    sent = json.dumps(payload, ensure_ascii=False).replace("http://adaptivecards.io", "")
    assert "everyone" in sent
    assert not [name for name in (*HOSTILE, "http:", "https:", "mention") if name in sent]


class _Smtp(socketserver.StreamRequestHandler):
    mails: list[bytes]

    def handle(self) -> None:
        self.wfile.write(b"220 test\r\n")
        for line in self.rfile:
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                self.mails.append(b"".join(iter(self.rfile.readline, b".\r\n")))
            self.wfile.write(b"221 bye\r\n" if line.upper().startswith(b"QUIT") else b"250 ok\r\n")


@pytest.mark.ci
def test_a_mail_is_plain_text_without_added_headers(monkeypatch: pytest.MonkeyPatch) -> None:
    mails: list[bytes] = []
    monkeypatch.setattr(_Smtp, "mails", mails, raising=False)
    monkeypatch.setattr(socket, "getfqdn", lambda: "hub.test")
    with socketserver.TCPServer(("127.0.0.1", 0), _Smtp) as server:
        (thread := threading.Thread(target=server.handle_request, daemon=True)).start()
        url = f"mailto://127.0.0.1:{server.server_address[1]}?from=a@hub.test&to=b@hub.test"
        transport.send(url, hostile_message())
        thread.join()
    mail = email.message_from_bytes(mails[0], policy=email.policy.default)
    assert (mail.get_content_type(), mail["Bcc"]) == ("text/plain", None)
    assert mail["Subject"] == hostile_message().title


@pytest.mark.ci
def test_a_failure_names_its_cause_and_no_part_of_the_url(
    receiver: AlertReceiver, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    # A warning that gets to the root logger reaches standard error, as it does in an agent.
    monkeypatch.setattr(logging.root, "handlers", [logging.StreamHandler()])
    receiver.statuses = {"/": 403, f"/{SECRET}": 404}
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        closed = f"127.0.0.1:{unused.getsockname()[1]}"
        cases = {
            f"json://{receiver.address}/{SECRET}": "it responded with the status 404",
            f"ntfy://{receiver.address}/{SECRET}": "it responded with the status 403",
            f"ntfy://{closed}/{SECRET}": "it refused the connection",
            f"mailto://me:{SECRET}@{closed}?from=a@hub.test&mode=insecure": "it refused the connection",
            f"unknown://{SECRET}": "Apprise cannot use its URL",
            f"http://{closed}/{SECRET}": "Apprise cannot use its URL. For a plain webhook, write jsons:// or json://",
        }
        for url, reason in cases.items():
            with pytest.raises(DeliveryError, match=f"^{reason}$"):
                transport.send(url, hostile_message())
        for host, reason in ((closed, "refused the connection"), (receiver.address, "status 404")):
            with pytest.raises(DeliveryError, match=f"{reason}$"):
                transport.beat(f"http://{host}/{SECRET}")
    assert SECRET not in str(capfd.readouterr())


async def test_a_receiver_that_hangs_fails_without_piling_up_threads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    release = threading.Event()
    calls: list[str] = []

    def hang(url: str) -> None:
        calls.append(url)
        release.wait()

    monkeypatch.setattr(transport, "beat", hang)
    monkeypatch.setattr(receivers, "ATTEMPT_S", 0.02)
    stuck = receivers.ReceiverClient("stuck", "url")
    for _ in range(4):
        with pytest.raises(DeliveryError, match="in time"):
            await stuck.beat()
    assert len(calls) <= 1
    release.set()


@pytest.mark.ci
async def test_an_invalid_url_is_a_lasting_error_from_the_start() -> None:
    invalid = receivers.ReceiverClient("invalid", "slack://short")
    with pytest.raises(InvalidReceiverError):
        await invalid.check()
    assert invalid.lasting_error


def _load(directory: Path, settings: str) -> Any:
    (directory / "alerts.hcl").write_text(f"alerts {{ {settings} }}")
    return load_config(["-dev", f"-config-dir={directory}"])[0]


def test_the_settings_show_no_url(tmp_path: Path) -> None:
    config = _load(tmp_path, f'urls = ["json://h/{SECRET}"] heartbeat_url = "https://h/{SECRET}"')
    assert config.alerts.urls == (f"json://h/{SECRET}",)
    assert SECRET not in repr(config) + repr(debug_config(config))


@pytest.mark.parametrize(
    "settings",
    [
        f'urls = ["{SECRET}"]',
        f'urls = [["json://h/{SECRET}"]]',
        f'urls = ["json://h/a" "json://h/{SECRET}"]',
        f'urls = ["json://h/{SECRET}]',
        f"urls = [json://h/{SECRET}]",
        f'url = "json://h/{SECRET}"',
        f'heartbeat_url = "h/{SECRET}"',
        f'heartbeat_url = {{ a = "https://h/{SECRET}" }}',
    ],
)
def test_a_mistake_in_the_settings_is_refused_without_the_url(
    tmp_path: Path, settings: str
) -> None:
    with pytest.raises(ConfigError) as raised:
        _load(tmp_path, settings)
    assert SECRET not in str(raised.value)
