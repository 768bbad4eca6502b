"""Keeps a server with an emptied, copied or outdated disk from voting (docs/design/consensus.md)."""
