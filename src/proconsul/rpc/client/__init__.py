"""Opens and pools the connections to servers."""
