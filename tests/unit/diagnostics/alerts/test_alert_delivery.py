"""What arrives at each kind of receiver, and what a failure discloses. All receivers are on loopback."""

import asyncio
import email
import email.policy
import json
import logging
import re
import resource
import smtplib
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import chain, repeat
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests

from proconsul.config.debug_config import debug_config
from proconsul.config.load import load_config
from proconsul.diagnostics.alerts import receivers, transport
from proconsul.diagnostics.alerts.decision import AlertDifference
from proconsul.diagnostics.alerts.errors import (
    DeliveryError,
    InvalidReceiverError,
    UnconfirmedError,
)
from proconsul.diagnostics.alerts.job import AlertMessage, DeliveryJob
from proconsul.diagnostics.alerts.problems import ProblemKey
from proconsul.diagnostics.alerts.responses import failure_of
from proconsul.diagnostics.alerts.wording import EXPIRIES_MAX, expiry_message, inert, message_of
from proconsul.domain.diagnosis.alert_ledger import AccessExpiry
from proconsul.domain.diagnosis.causes import services
from proconsul.domain.federation.remedies import investigate
from proconsul.util.errors import ConfigError
from tests.support.alert_receiver import AlertReceiver, alert_receiver
from tests.support.tls_shapes import Shape, is_accepted_by, peer_context, write_files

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


def send(url: str) -> None:
    """Delivers in this process, which is faster."""
    transport.deliver(DeliveryJob(url, hostile_message())).raise_failure()


def client(url: str) -> receivers.ReceiverClient:
    return receivers.ReceiverClient("receiver", url)


@pytest.fixture
def receiver() -> Iterator[AlertReceiver]:
    with alert_receiver() as server:
        yield server


@pytest.mark.parametrize("name", HOSTILE)
def test_a_hostile_name_stays_text(name: str) -> None:
    title, body, _ = message_of(AlertDifference(about(name), {ProblemKey("shop"): name}, 0))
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


def test_a_notice_names_each_person_whose_access_ends() -> None:
    carl = AccessExpiry(1_800_000_000, "carl@example.com", is_ssh=True)
    title = "Expires on 2027-01-15 at 08:00 UTC: the SSH access of carl(at)example[.]com"
    assert expiry_message([carl]).title == title
    assert len(expiry_message([AccessExpiry(0, "@" * 128)] * EXPIRIES_MAX).body) < 1500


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
    send(url)
    ((_, payload),) = receiver.accepted
    sent = json.dumps(payload, ensure_ascii=False).replace("http://adaptivecards.io", "")
    assert "everyone" in sent
    assert not [name for name in (*HOSTILE, "http:", "https:", "mention") if name in sent]


@contextmanager
def mail_server(
    mails: list[bytes], refused: bytes = b"none", tls: ssl.SSLContext | None = None
) -> Iterator[str]:
    """Yields the URL of a server that refuses one command with 550. With `tls`, it offers STARTTLS."""

    def serve(connection: socket.socket) -> None:
        lines = connection.makefile("rb", 0)
        while command := lines.readline()[:4].upper():
            if command == b"DATA":
                connection.sendall(b"354 go on\r\n")
                mails.append(b"".join(iter(lines.readline, b".\r\n")))
            if command == refused:
                connection.sendall(b"550 5.7.1 <b@hub.test> Relaying denied\r\n")
            elif command == b"STAR" and tls:
                connection.sendall(b"220 go on\r\n")
                lines.close()
                with tls.wrap_socket(connection, server_side=True) as secure:
                    return serve(secure)
            else:
                connection.sendall(b"250-ok\r\n250 STARTTLS\r\n")
        return lines.close()

    def accept() -> None:
        with suppress(OSError), listener.accept()[0] as connection:
            connection.sendall(b"220 test\r\n")
            serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        (thread := threading.Thread(target=accept)).start()
        port = listener.getsockname()[1]
        yield f"mailto{'s' if tls else ''}://127.0.0.1:{port}?from=a@hub.test&to=b@hub.test"
        thread.join()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("command", "subject"), [(b"MAIL", "sender"), (b"RCPT", "recipient"), (b"DATA", "message")]
)
def test_a_refused_mail_has_the_reason_of_the_server(command: bytes, subject: str) -> None:
    with mail_server([], command) as url, pytest.raises(DeliveryError) as raised:
        send(url)
    assert str(raised.value) == f"it refused the {subject}: 550 5.7.1 Relaying denied"


@pytest.mark.parametrize("password", [SECRET, "two%20words"])
def test_a_mail_server_cannot_make_us_repeat_the_password(password: str) -> None:
    reply = f"bad <{password.replace('%20', ' ').upper()}>"
    for error in (smtplib.SMTPDataError(554, reply), smtplib.SMTPAuthenticationError(535, reply)):
        phrase = str(failure_of(error, f"mailtos://me:{password}@hub.test"))
        assert phrase.startswith("it refused the ")
        assert not re.search(f"{SECRET}|two|words", phrase, re.IGNORECASE)


@pytest.mark.ci
def test_a_mail_is_plain_text_without_added_headers() -> None:
    mails: list[bytes] = []
    with mail_server(mails) as url:
        send(url)
    mail = email.message_from_bytes(mails[0], policy=email.policy.default)
    assert (mail.get_content_type(), mail["Bcc"]) == ("text/plain", None)
    assert mail["Subject"] == hostile_message().title


@pytest.mark.ci
async def test_a_failure_names_its_cause_and_no_part_of_the_url(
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
                send(url)
        for host, reason in ((closed, "refused the connection"), (receiver.address, "status 404")):
            with pytest.raises(DeliveryError, match=f"{reason}$"):
                await client(f"http://{host}/{SECRET}").beat()
    assert SECRET not in str(capfd.readouterr())


OK = b"HTTP/1.0 200 OK\r\n\r\n"
SIGN_IN = b"HTTP/1.0 %d Moved\r\nLocation: /sign-in\r\n\r\n"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (OK + b"OK (not found)", "does not know this URL"),
        (OK + b"OK (rate limited)", "gets too many"),
        (OK + b'{"ok":false,"msg":"Monitor not found or not active."}', "says that it has failed"),
        (OK + b'<form><input name="p" type="password"></form>', "responded with a sign-in page"),
        (SIGN_IN % 302, "redirects with the status 302"),
        (SIGN_IN % 307, "redirects with the status 307"),
    ],
)
async def test_a_response_that_only_looks_like_a_success_is_a_failure(
    receiver: AlertReceiver, response: bytes, reason: str
) -> None:
    receiver.responses["/chat"] = lambda: [response]
    with pytest.raises(DeliveryError, match=reason):
        send(f"json://{receiver.address}/chat")
    with pytest.raises(DeliveryError, match=reason):
        await client(f"http://{receiver.address}/chat").beat()
    assert (receiver.count("/chat"), receiver.count("/sign-in")) == (2, 0)


def slowly(parts: Iterator[bytes], pause_s: float) -> Iterator[bytes]:
    for part in parts:
        time.sleep(pause_s)
        yield part


@pytest.mark.ci
async def test_a_slow_an_endless_and_a_dripping_response_each_count_once(
    receiver: AlertReceiver,
) -> None:
    receiver.responses = {
        "/slow": lambda: slowly(iter([OK]), 5),
        "/endless": lambda: chain([OK], repeat(bytes(1 << 20))),
        "/dripping": lambda: chain([OK], slowly(repeat(b"."), 0.1)),
    }
    before_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    await asyncio.gather(
        *(
            client(f"json://{receiver.address}{path}").send(hostile_message())
            for path in receiver.responses
        ),
        client(f"http://{receiver.address}/endless").beat(),
    )
    assert [receiver.count(path) for path in receiver.responses] == [1, 2, 1]
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before_kib < 50 << 10


@pytest.mark.ci
async def test_an_attempt_ends_with_its_connection_at_the_deadline(
    receiver: AlertReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The deadline is moved once the request has arrived, however long the process takes to start."""
    loop = asyncio.get_running_loop()
    closed = asyncio.Event()
    deadlines: list[asyncio.Timeout] = []

    def timeout(seconds: float) -> asyncio.Timeout:
        deadlines.append(asyncio.timeouts.timeout(seconds))
        return deadlines[-1]

    def drip_headers() -> Iterator[bytes]:
        loop.call_soon_threadsafe(deadlines[0].reschedule, 0)
        try:
            yield from chain([b"HTTP/1.0 200 OK\r\nX: "], slowly(repeat(b"."), 0.02))
        finally:
            loop.call_soon_threadsafe(closed.set)

    monkeypatch.setattr(asyncio, "timeout", timeout)
    receiver.responses["/"] = drip_headers
    for attempt in (
        client(f"json://{receiver.address}").send(hostile_message()),
        client(f"http://{receiver.address}").beat(),
    ):
        with pytest.raises(UnconfirmedError, match="did not respond in time"):
            await attempt
        await closed.wait()
        closed.clear()
        deadlines.clear()


def _over_tls(attempt: Callable[[int], Any]) -> Callable[[int], None]:
    async def run(port: int) -> None:
        with suppress(DeliveryError):
            await attempt(port)

    return lambda port: asyncio.run(run(port))


@pytest.mark.parametrize(
    ("variable", "shape", "is_trusted"),
    [
        pytest.param("REQUESTS_CA_BUNDLE", Shape(issuer="bare"), True, marks=pytest.mark.ci),
        pytest.param("SSL_CERT_FILE", Shape(trusted="stranger"), False, marks=pytest.mark.ci),
        pytest.param("SSL_CERT_FILE", Shape(1, "issuer"), True, marks=pytest.mark.nightly),
        pytest.param("SSL_CERT_FILE", Shape(names="other"), False, marks=pytest.mark.nightly),
    ],
    ids=["a root without keyUsage", "another CA", "an issuing CA", "another name"],
)
def test_webhooks_mail_and_the_heartbeat_trust_the_same_authorities(
    variable: str, shape: Shape, is_trusted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = write_files(shape, tmp_path)
    monkeypatch.setenv(variable, files.ca_file)
    message = hostile_message()
    webhook = _over_tls(lambda port: client(f"jsons://127.0.0.1:{port}").send(message))
    heartbeat = _over_tls(lambda port: client(f"https://127.0.0.1:{port}").beat())
    assert [is_accepted_by(shape, files, row) for row in (webhook, heartbeat)] == [is_trusted] * 2
    mails: list[bytes] = []
    with mail_server(mails, tls=peer_context(shape, files, ssl.PROTOCOL_TLS_SERVER)) as url:
        _over_tls(lambda _: client(url).send(message))(0)
    assert len(mails) == is_trusted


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


@pytest.mark.nightly
@pytest.mark.parametrize("is_proxied", [True, False])
async def test_messages_and_the_heartbeat_use_a_proxy_alike(
    is_proxied: bool, receiver: AlertReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receiver also stands in for the proxy, which gets whole URLs."""
    for name in ("http_proxy", "no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HTTP_PROXY", f"http://ada:p[w@{receiver.address}")
    host = "chat.invalid" if is_proxied else receiver.address
    await client(f"json://{host}/a").send(hostile_message())
    await client(f"http://{host}/a").beat()
    assert receiver.count("http://chat.invalid/a" if is_proxied else "/a") == 2
