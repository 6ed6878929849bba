"""Find out whether a handler has cancelled a `Fail`, `Release` or `Defer`, or swallowed it. Start with `swallowed`."""
