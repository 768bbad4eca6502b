"""Hooks for MkDocs, which let the same Markdown work in the repository and on the site."""

import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from pymdownx.slugs import slugify

ROOT = Path(__file__).resolve().parents[1]
ROOT_PAGES = {
    "README.md": "overview.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security-policy.md",
    "LICENSE": "license.txt",
}
"""Files outside docs/, and their paths on the site."""
RELATIVE_LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")
TEST_LINK = re.compile(r'\[(\w+)\]\([./]+(tests/\S+) "(\w+)"\)')
NUMBERED_ITEM = re.compile(r"(?m)^\d\. .*\n(?:\n* {3}.*\n)+")


def on_config(config: MkDocsConfig) -> None:
    """Gives headings the same anchors as GitHub does."""
    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds the files outside docs/."""
    for name, path in ROOT_PAGES.items():
        files.append(File.generated(config, path, abs_src_path=str(ROOT / name)))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Returns the page with its links translated from paths in the repository to those of the site."""
    if page.file.src_uri == "README.md":
        page.meta["hide"] = ["navigation", "toc"]
    folder = posixpath.dirname(page.file.src_uri)
    source = "" if page.file.src_uri in ROOT_PAGES.values() else f"docs/{folder}"

    def translate(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(source, link[0]))
        return posixpath.relpath(
            ROOT_PAGES.get(target) or posixpath.relpath(target, "docs"), folder or "."
        )

    markdown = TEST_LINK.sub(r'<abbr title="\2::\3">\1</abbr>', markdown)  # the site has no tests
    return RELATIVE_LINK.sub(translate, NUMBERED_ITEM.sub(_indent_item, markdown))


def _indent_item(item: re.Match[str]) -> str:
    """Python-Markdown needs four spaces for the further blocks of an item, where GitHub needs three."""
    return item[0].replace("\n   ", "\n    ") + "\n" if "\n\n" in item[0] else item[0]
