"""Prints the first three results of the documentation's search: `python -m scripts.search QUESTION...`.

It builds the site, and runs the site's own search code on its index. That needs Node.js.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SHOWN = 3


def build_site(directory: Path) -> None:
    """Builds the site into `directory`. On any warning, raises `RuntimeError` with MkDocs' output."""
    argv = [sys.executable, "-m", "mkdocs", "build", "--site-dir", str(directory)]
    build = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    if build.returncode:
        raise RuntimeError(build.stderr)


def search(site: Path, questions: Sequence[str], node: str = "node") -> dict[str, list[str]]:
    """Returns each question's first three results, such as `how-to/snapshots.html#encrypt-them`."""
    (worker,) = site.glob("assets/javascripts/workers/search.*.min.js")
    index = site / "search/search_index.json"
    argv = [node, str(ROOT / "scripts/search.js"), str(worker), str(index), *questions]
    results = json.loads(subprocess.check_output(argv))
    return {question: found[:SHOWN] for question, found in zip(questions, results, strict=True)}


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        build_site(Path(directory))
        for question, found in search(Path(directory), sys.argv[1:]).items():
            print(question, *found or ["(nothing)"], sep="\n    ")


if __name__ == "__main__":
    main()
