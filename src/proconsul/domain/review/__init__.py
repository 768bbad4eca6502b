"""The review of a write: its request and remarks, the calls that it opens and closes, and failing denials."""
