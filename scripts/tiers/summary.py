"""Decides which recorded results count for the checkout, and summarises them.

A result belongs to a revision: a commit, with a digest of the changes if the checkout has any. Only the
present revision counts, unless the user names an earlier commit. Of several results, the last decides.
For a commit A and its fix B:

    results of a test           on B         on B with SINCE=A
    passed on A                 runs         has passed
    failed on A                 runs         runs
    failed on A, passed on B    has passed   has passed, and the summary names the failure
    passed on A, failed on B    runs         runs
"""

import hashlib
import subprocess
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from scripts.tiers.results import Result, format_counts

_HASH_LENGTH = 10


def _git(*arguments: str) -> str:
    try:
        return subprocess.check_output(["git", *arguments], text=True, errors="replace")
    except FileNotFoundError, subprocess.CalledProcessError:
        raise SystemExit("test-all: results belong to a commit, so run it in a git clone") from None


def present_revision() -> str:
    """Returns a name such as "9832a4845f", or "9832a4845f+changes.5c1f09ab"."""
    commit = _git("rev-parse", "HEAD")[:_HASH_LENGTH]
    new_files = _git("ls-files", "-z", "--others", "--exclude-standard", "*.py").split("\0")[:-1]
    changes = _git("diff", "--binary", "HEAD").encode()
    changes += b"".join(name.encode() + Path(name).read_bytes() for name in new_files)
    return f"{commit}+changes.{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit


def commits_since(commit: str) -> list[str]:
    """Returns that commit and those that followed it up to HEAD, oldest first, as "HASH subject"."""
    ancestry = subprocess.run(["git", "merge-base", "--is-ancestor", commit, "HEAD"], check=False)
    if ancestry.returncode:
        raise SystemExit(f"test-all: SINCE={commit} is not an ancestor of this commit")
    style = "--format=%H %s"
    lines = _git("log", style, "-1", commit) + _git("log", style, "--reverse", f"{commit}..HEAD")
    pairs = (line.partition(" ") for line in lines.splitlines())
    return [f"{name[:_HASH_LENGTH]} {subject}" for name, _, subject in pairs]


class Summary:
    """The results that count for the selected tests."""

    def __init__(
        self, tests: Sequence[str], journal: Sequence[Result], revision: str, since: Sequence[str]
    ) -> None:
        """`since` is empty, or the result of `commits_since`."""
        self._tests = tests
        self._revision = revision
        self._since = since
        accepted = {revision, *(line.split()[0] for line in since)}
        selected = set(tests)
        self._results = [r for r in journal if r.revision in accepted and r.test in selected]
        self._last: dict[str, Result] = {}
        for result in self._results:
            # A later run without CONSUL=path must not hide that a test has failed with it.
            if result.outcome != "skipped" or self._outcome(result.test) in ("not run", "skipped"):
                self._last[result.test] = result

    def _outcome(self, test: str) -> str:
        return self._last[test].outcome if test in self._last else "not run"

    def with_outcome(self, outcome: str) -> list[str]:
        """Returns the tests whose outcome is "passed", "failed", "skipped" or "not run"."""
        return [test for test in self._tests if self._outcome(test) == outcome]

    @property
    def has_passed(self) -> bool:
        return not self.with_outcome("failed") and not self.with_outcome("not run")

    def as_markdown(self, selection: str) -> str:
        """`selection` has the arguments that have selected the tests. It is empty for all tests."""
        sections = {
            "Commits whose results count": self._commits(),
            "Skipped": self._skipped(),
            "Failed, and passed later": self._repeated(),
            "Failed": self._failed(),
        }
        bodies = {title: "\n".join(lines) for title, lines in sections.items()}
        blocks = [f"## {title}\n\n{body}" for title, body in bodies.items() if body]
        verdict = "passed" if self.has_passed else "NOT PASSED"
        not_run = len(self.with_outcome("not run"))
        counts = f"{format_counts(self._last.values())}, {not_run} not run"
        scope = f"{self._revision}, only for `{selection}`" if selection else self._revision
        return "\n\n".join([*blocks, f"test-all: {verdict} on {scope}: {counts}"])

    def _commits(self) -> Iterator[str]:
        passed = Counter(self._last[test].revision for test in self.with_outcome("passed"))
        for line in self._since:
            yield f"- {line} ({passed[line.split()[0]]} passed)"

    def _skipped(self) -> Iterator[str]:
        by_reason = defaultdict(list)
        for test in self.with_outcome("skipped"):
            by_reason[self._last[test].reason].append(test)
        for reason, tests in sorted(by_reason.items()):
            yield f"- {reason}"
            yield from (f"    - `{test}`" for test in tests)

    def _repeated(self) -> Iterator[str]:
        for result in self._results:
            last = self._last[result.test]
            if result.outcome == "failed" and last.outcome == "passed":
                revisions = f"failed on {result.revision}, and passed on {last.revision}"
                yield f"- `{result.test}` {revisions}: {result.reason}"

    def _failed(self) -> Iterator[str]:
        for test in self.with_outcome("failed"):
            yield f"- `{test}`: {self._last[test].reason} (see {self._last[test].log})"
