"""Writes the messages, so that no receiver finds a mention, a link or markup in them. There is no I/O here.

Declaring a message as plain text is not enough. Apprise then escapes Markdown for Teams, but passes Slack's
`<!channel>` and Discord's `@everyone` on. Chats and mail programs also turn any host name into a link.
Sites choose their names and reasons, so `inert` allows only known characters, for all receivers alike.
"""

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from proconsul.diagnostics.alerts.decision import AlertDifference
from proconsul.diagnostics.alerts.headlines import headline_of
from proconsul.diagnostics.alerts.job import AlertMessage, Tone
from proconsul.diagnostics.alerts.problems import ProblemKey, by_turns
from proconsul.domain.diagnosis.alert_ledger import AccessExpiry
from proconsul.domain.diagnosis.causes import services
from proconsul.domain.diagnosis.findings import Finding, sentence

BODY_CHARS_MAX = 1500
"""Discord refuses more than 2,000 characters, including the title and the last paragraphs."""
DETAILED_MAX = 3
"""With more news than this, a message only names the problems."""
EXPIRIES_MAX = 5
"""So many fit into one message, whatever the names."""
LABEL_CHARS_MAX = 160
CLAUSE_CHARS_MAX = 300

_UNSAFE = re.compile(
    r"""[^\w .,;:!?'"()/=+%-]"""
    r"|(?<![^\W_])_|_(?![^\W_])"  # An underscore emphasises, except within a word.
    r"|(?<!\d):(?=\S)|:(?=[^\s\d])"  # A colon begins a scheme or an emoji, except between digits.
    r"|(?<!\w)/"  # Telegram links a word such as /start.
)
_LOOKALIKES = dict(zip("<>[]`*:/", "\u2039\u203a()'\u2217\u2236\u2215", strict=True)) | {
    "@": "(at)"
}
_DOT_OF_HOST = re.compile(
    r"(?<=\S)\.(?=[^\W\d])|(?<=\.\d)\.(?=\d)|(?<=\.\d\d)\.(?=\d)|(?<=\.\d{3})\.(?=\d)"
)


def inert(string: str) -> str:
    """Returns one line that stays text. A host is written as in reports on malware: `example[.]com`."""
    plain = _UNSAFE.sub(lambda found: _LOOKALIKES.get(found[0], "?"), string)
    return _DOT_OF_HOST.sub("[.]", plain)


def trial_message(datacenter: str, node: str) -> AlertMessage:
    """Returns the message of `federation test-alerts`."""
    body = f"This is a test from the server {node} in {datacenter}. Alerts can reach you."
    return AlertMessage("Test of alerts", inert(body), Tone.INFO)


def expiry_message(expiries: Sequence[AccessExpiry]) -> AlertMessage:
    """Returns the notice of up to `EXPIRIES_MAX` expiries."""
    entries = [
        f"Expires on {datetime.fromtimestamp(row.at_s, UTC):%F at %R} UTC: the"
        f" {'SSH access' if row.is_ssh else 'token'} of {_shortened(row.person, LABEL_CHARS_MAX)}"
        for row in expiries
    ]
    title = f"{len(entries)} expiries are near" if entries[1:] else entries[0]
    advice = "To extend the access, repeat proconsul people add with -expires."
    return AlertMessage(title, "\n\n".join((*entries, advice)), Tone.INFO)


def message_of(news: AlertDifference) -> AlertMessage:
    """Returns one message of limited length. Paragraphs are separate, since Teams joins single lines."""
    is_detailed = len(news.begun) + len(news.ended) <= DETAILED_MAX
    entries = [
        *(
            f"Problem: {_shortened(label_of(key, news.begun[key]), LABEL_CHARS_MAX)}"
            + (_details(news.begun[key]) if is_detailed else "")
            for key in by_turns(news.begun)
        ),
        *(
            f"Ended: {_shortened(news.ended[key], LABEL_CHARS_MAX)}"
            + (" (it lasts, but is no longer critical)" if key in news.eased else "")
            for key in by_turns(news.ended)
        ),
    ]
    paragraphs = list(_fitting(entries))
    if news.still_open:
        paragraphs.append(f"Still open: {_counted(news.still_open, 'earlier problem')}.")
    if news.begun:
        site, *others = {key.site for key in news.begun}
        command = "proconsul federation status" + ("" if others else f" {site}")
        paragraphs.append(f"For details, run: {inert(command)}")
    title = _title(news) if len(entries) > 1 else entries[0].partition("\n")[0]
    return AlertMessage(
        title, "\n\n".join(paragraphs), Tone.FAILURE if news.begun else Tone.SUCCESS
    )


def _title(news: AlertDifference) -> str:
    begun = [_counted(len(news.begun), "new problem")] if news.begun else []
    ended = [_counted(len(news.ended), "problem") + " ended"] if news.ended else []
    return ", ".join(begun + ended)


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def label_of(key: ProblemKey, finding: Finding) -> str:
    """Returns a problem's name, which is not yet inert. The site comes first, so nothing pushes it out."""
    if not key.kind:
        return f"{key.site} does not report"
    if finding.cause is services.MISSING:  # The site is that of the caller.
        clause = f"calls to {finding.service} find no instance"
    elif key.kind == "service":
        clause = f"{finding.service} is down"
    elif key.kind == "device":
        clause = f"a device of {finding.service} fails"
    else:
        clause = headline_of(finding)
    return f"in {key.site}, {clause}"[: LABEL_CHARS_MAX + 1]


def _details(finding: Finding) -> str:
    """Leaves out a remedy that is too long, or whose commands `inert` would change and so falsify."""
    details = f"\n\nWhy: {_shortened(finding.reason, CLAUSE_CHARS_MAX)}"
    advice = inert(sentence(finding.advice))
    commands = finding.advice.split("`")[1::2]
    if 0 < len(advice) <= CLAUSE_CHARS_MAX and all(inert(line) == line for line in commands):
        details += f"\n\nWhat to do: {advice}"
    return details


def _shortened(string: str, chars_max: int) -> str:
    result = inert(string)
    return result if len(result) <= chars_max else result[: chars_max - 1] + "\u2026"


def _fitting(entries: list[str]) -> Iterator[str]:
    chars = 0
    for position, entry in enumerate(entries):
        chars += len(entry) + 2
        if chars > BODY_CHARS_MAX:
            yield f"And {len(entries) - position} more."
            return
        yield entry
