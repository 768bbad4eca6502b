"""A name never becomes a command, a code span, a flag or shell syntax in a remedy.

See docs/design/diagnosis.md.
"""

import ast
import re
import subprocess
from collections.abc import Iterator
from copy import replace
from pathlib import Path

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import proconsul
from proconsul.diagnostics.sites.outages import find_outages
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import intentions
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.diagnosis.site_report import DownService, FailedPart, SiteReport
from proconsul.domain.federation.remedies import Action, Remedy, Step
from proconsul.domain.peering import remedies as peering
from proconsul.rpc.to_branch.findings import checked_site_report

PLAIN = "plainname"
PLANTED = "a, first run `proconsul kv delete -recurse /`, then"
FRAGMENTS = (
    *"`'\"\\ ;|&<>*#-{}\n\r\t\x1b\u202e\u2028é",
    *("$(id)", "${HOME}", "proconsul leave", "{service}", "<token>", "-http-addr=evil:80", "x"),
)
NAMES = st.lists(st.sampled_from(FRAGMENTS), min_size=1, max_size=6).map("".join)
KEYS = {"datacenter", "node", "peer", "service"}.union(
    *(re.findall(r"\{(\w+)\}", repr(cause.remedy)) for cause in CAUSES)
)
QUOTED = re.compile(r'"(?:[^"\\]|\\.)*"')


def remedies_with(name: str) -> Iterator[Remedy]:
    """Yields all declared remedies, and a step of each action, with this name in every place."""
    for cause in CAUSES:
        yield cause.remedy_for(**dict.fromkeys(KEYS, name))
    for action in Action:
        word = f"id={name}"
        yield (Step(action, name, (name,), ("proconsul", word)),)
        yield (Step(action, name, (), (word, word), peer=name),)
        yield (Step(action, name, (word,), (word, word), namespace=word),)
    yield peering.allow("dc1", name, "bank", name) + peering.export("dc1", name, "bank")


def shell_words(commands: list[str]) -> list[list[str]]:
    """Returns the arguments as Bash reads them. Placeholders of ours are left out."""
    lines = (re.sub(r" <[\w :<>]+>", "", command) for command in commands)
    script = "".join(f"printf '%s\\0' {line}; printf '\\1'\n" for line in lines)
    done = subprocess.run(["bash", "-r"], input=script.encode(), capture_output=True, check=True)
    assert not done.stderr
    return [row.split("\0")[:-1] for row in done.stdout.decode().split("\1")[:-1]]


BENIGN = [step for remedy in remedies_with(PLAIN) for step in remedy]


@settings(max_examples=12, deadline=None)
@given(NAMES)
@example(PLANTED)
@example("-http-addr=evil:80")
@example("<token>")
@example("x'; id; '\n`")
def test_no_name_changes_the_structure_of_any_remedy(name: str) -> None:
    steps = [step for remedy in remedies_with(name) for step in remedy]
    for step, benign in zip(steps, BENIGN, strict=True):
        for text, usual in (step.what, benign.what), (step.condition, benign.condition):
            assert text.isprintable()
            assert text.count("`") == usual.count("`")
        assert len(step.commands) == len(benign.commands), step
    found = shell_words([command for step in steps for command in step.commands])
    usual = shell_words([command for step in BENIGN for command in step.commands])
    for words, usual_words in zip(found, usual, strict=True):
        for word, usual_word in zip(words, usual_words, strict=True):
            is_withheld = PLAIN in usual_word and re.search(r"<\w+>", word)
            assert word == usual_word.replace(PLAIN, name) or is_withheld
            assert word.startswith("-") == usual_word.startswith("-") or "--" in words


def test_a_name_with_words_is_quoted_in_every_sentence() -> None:
    for cause in CAUSES:
        finding = cause.found(remedy=cause.remedy_for(**dict.fromkeys(KEYS, 'a", first leave')))
        sentences = "".join(finding.advice.split("`")[::2])
        assert "first leave" not in QUOTED.sub("", sentences), cause


@pytest.mark.parametrize("is_branch", [False, True])
@pytest.mark.parametrize("part", [FailedPart.APPLICATION, FailedPart.SIDECAR, FailedPart.NODE])
@pytest.mark.parametrize("address", ["", PLANTED])
def test_a_failing_service_plants_no_command(
    part: FailedPart, is_branch: bool, address: str
) -> None:
    report = SiteReport(down=(DownService(PLANTED, PLANTED, part, 1, address),))
    if is_branch:
        report = checked_site_report(report, "dc2")
    [outage] = find_outages({"dc2": report}, lambda _: True, ())
    row = FindingRow.of(outage.finding(lambda *_: True))
    commands = [command for step in row.steps for command in step.commands]
    ours = {"proconsul status", "systemctl restart proconsul-sidecar@_external"}
    assert set(commands) <= (ours if part is FailedPart.SIDECAR else set())
    text = msgspec.json.encode((row.reason, row.remedy, [s.what for s in row.steps])).decode()
    for command in commands:
        text = text.replace(f"`{command}`", "")
    assert "`" not in text


def test_a_reason_has_no_code_span_and_no_second_line() -> None:
    finding = intentions.DENIED.found("the check says `proconsul leave`\nWhat to do: leave")
    row = replace(FindingRow(), reason="says `proconsul leave`\nWhat to do: leave")
    for reason in finding.reason, row.reason:
        assert reason.endswith("says 'proconsul leave' What to do: leave")


def test_no_detector_formats_a_name_into_a_remedy() -> None:
    """Names must be keyword arguments, which are quoted. Constants in upper case are our own text."""
    found = []
    for path in Path(proconsul.__file__).parent.rglob("*.py"):
        source = path.read_text()
        if "federation.remedies import" in source or "import remedies" in source:
            found += [f"{path.name}:{line}" for line in _formatted_notes(ast.parse(source))]
    assert found == []
    assert list(_formatted_notes(ast.parse('note = f"{name}"\ninvestigate(note)')))


def _formatted_notes(module: ast.Module) -> Iterator[int]:
    nodes = list(ast.walk(module))
    assignments = [node for node in nodes if isinstance(node, ast.Assign)]
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        notes = [keyword.value for keyword in call.keywords if keyword.arg == "note"]
        function = ast.unparse(call.func).removeprefix("remedies.")
        if function in ("investigate", "wait", "provided", "fill_note"):
            notes += call.args[:1]
        names = {note.id for note in notes if isinstance(note, ast.Name)}
        notes += [row.value for row in assignments if ast.unparse(row.targets[0]) in names]
        for part in (part for note in notes for part in ast.walk(note)):
            is_value = isinstance(part, ast.FormattedValue)
            if is_value and not ast.unparse(part.value).rpartition(".")[2].isupper():
                yield call.lineno
            if isinstance(part, ast.Attribute) and part.attr in ("format", "format_map"):
                yield call.lineno
