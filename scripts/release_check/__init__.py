"""`make release-check`: runs every proof of a release in parts, and writes a page of results."""
