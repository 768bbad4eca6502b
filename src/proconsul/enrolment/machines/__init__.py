"""Enrolled machines: their list, their revocation, and the tokens that they regain by their keys."""
