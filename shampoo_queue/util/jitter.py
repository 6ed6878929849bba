"""Randomness that spreads retries and polls.

It does not come from the global generator. A handler that seeds that one expects a repeatable sequence, which a
background thread must not draw from, and workers with the same seed would all retry at the same moment.
"""

from random import SystemRandom

# Use `SystemRandom` because it has no state to inherit, so forked processes also get different numbers.
_generator = SystemRandom()
uniform = _generator.uniform
shuffle = _generator.shuffle
