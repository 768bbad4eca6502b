"""The callback by which long operations on this machine inform their caller."""

from collections.abc import Callable

type Progress = Callable[[str], None]
"""Receives one message for the operator. A command passes the function that prints a line."""
