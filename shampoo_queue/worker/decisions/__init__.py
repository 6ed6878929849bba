"""`Fail`, `Release` and `Defer`, and whether a handler has cancelled or swallowed one. Start with `swallowed`."""
