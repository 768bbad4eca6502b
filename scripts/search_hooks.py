"""Hooks for MkDocs that prepare the index of the site's search.

To see the effect of a change, run `python -m scripts.search QUESTION`.
"""

import re
import tomllib
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.plugins import event_priority

WORDS_FILE = Path(__file__).resolve().parents[1] / "docs/search-words.toml"
WORDS = tomllib.loads(WORDS_FILE.read_text(encoding="utf-8"))
WEIGHTS = {
    "tutorials/": 1.0,
    "how-to/": 1.0,
    "concepts": 1.0,
    "overview": 1.0,
    "explanation/": 0.7,
    "reference/http-": 0.5,
    "reference/": 0.8,
    "design/": 0.2,
    "": 0.4,
}
"""The first matching prefix of a page's path gives its weight, so that guides come first."""
GUIDES = ("tutorials/", "how-to/")
"""In these pages, each section is also tagged with the page's title.

For example, a search for "migrating" finds the section "Go back" of "Migrating from Consul".
"""
SECTION_WEIGHT = 1.5
"""Boosts sections, because the search scores a page's introduction at least twice as high as them."""
FILLER_WORDS = (
    "a about all am an and another any are as at be by can cannot could did do does everything for from"
    " get go goes happen has have how i if in into is it let make me much my need no not of on one or our"
    " possible say see should so that the their there this to us use want was we what when where which"
    " will with without would you your"
)
BEFORE_SEARCH_PLUGIN = 100
"""The priority that runs a hook before the search plugin handles the same event."""


def word_separator() -> str:
    """Returns the regular expression at which the search splits both pages and questions into words.

    The search takes each word of a question as a prefix, and then applies neither stop words nor a stemmer.
    So the "a" in "add a server" would match every word that begins with that letter, and "upgrading" would
    miss "upgrade". Therefore filler words and common endings count as separators, like punctuation:
    "How do I encrypt backups?" is searched as "encrypt backup". The remaining words must contain no further
    separator, because the page that highlights them splits them a second time.
    """
    fillers = "|".join(f"[{word[0].upper()}{word[0]}]{word[1:]}" for word in FILLER_WORDS.split())
    punctuation = r"""[\s\-_,:;=()"/?!]+|\.(?!\d)"""
    contractions = r"\b\w+n't\b|'s\b"
    # Any of these suffixes after four letters, or the plural "s" of a word of three letters
    endings = r"(?<=[a-z]{4})(?:ing|ion|ed|e|s)+\b|(?<=\b\w\w[a-rt-z])s\b"
    return rf"{punctuation}|{contractions}|\b(?:{fillers})(?:s|ed|ing)?\b|{endings}"


@event_priority(BEFORE_SEARCH_PLUGIN)
def on_config(config: MkDocsConfig) -> None:
    config.plugins["material/search"].config["separator"] = word_separator()


@event_priority(BEFORE_SEARCH_PLUGIN)
def on_post_build(config: MkDocsConfig) -> None:
    """Sets each section's weight and tags."""
    sections = vars(config.plugins["material/search"])["search_index"].entries
    titles = {section["location"]: section["title"] for section in sections}
    unmatched_places = set(WORDS["places"])
    for section in sections:
        place = section["location"].replace(".html", "")
        unmatched_places.discard(place)
        weight = next(weight for prefix, weight in WEIGHTS.items() if place.startswith(prefix))
        section["boost"] = weight * (SECTION_WEIGHT if "#" in place else 1)
        section["tags"] = _tags(place, section["title"])
        if "#" in place and place.startswith(GUIDES):
            section["tags"].append(titles.get(section["location"].partition("#")[0], ""))
    if unmatched_places:
        raise PluginError(
            f"{WORDS_FILE.name} names pages or sections that do not exist: {unmatched_places}"
        )


def _tags(place: str, title: str) -> list[str]:
    """Returns the synonyms of the title's words, and the words listed for the section and its page."""
    word_lists = [
        synonyms
        for word, synonyms in WORDS["synonyms"].items()
        if re.search(rf"(?i)\b{word}s?\b", title)
    ]
    word_lists += [WORDS["places"].get(name, "") for name in {place, place.partition("#")[0]}]
    return sorted(set(" ".join(word_lists).split()))
