"""`status` in three steps: `observer` reads values, `diagnosis` finds causes, and `advice` words the remedies."""
