"""The path test, which combines probe reports with the explanation of a call."""
