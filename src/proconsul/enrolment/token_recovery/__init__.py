"""Gives enrolled machines their lost tokens back, and replaces deleted ones."""
