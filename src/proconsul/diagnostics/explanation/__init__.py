"""Explains how a call travels through the mesh. Only `collector` does I/O."""
