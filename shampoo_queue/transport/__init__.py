"""Send operations to Redis. This is the only package that uses redis-py.

- `base` runs an operation on any transport, with blocking I/O or asyncio.
- Where to connect: `topology` turns one of the `urls` into a `route`, and `locator` keeps it current. `discovery` finds
  the primary under Sentinel or in a cluster, by asking the `seeds`. `embedded` runs a local server with its
  `embedded_guard`.
- What to send: after the `handshake`, `executor` runs the retry loop under the rules in `retry`. Each attempt is a
  `pipeline`, which adds the `durability` and `rollback` checks.
- The Lua: `scripts` links it, and `scripting` chooses between FCALL and EVALSHA.
- The I/O itself: `sync_io` and `async_io`. For both, `idle` decides which connection a call takes.
- Without Redis access: `http` sends operations to ``shampoo serve`` instead.
"""
