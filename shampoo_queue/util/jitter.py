"""Randomness that spreads retries and polls.

It does not come from the global generator. A handler that seeds that one expects a repeatable sequence, which a
background thread must not draw from, and workers with the same seed would all retry at the same moment.
"""

from random import SystemRandom

_generator = SystemRandom()  # has no state, so forked processes differ too
uniform = _generator.uniform
shuffle = _generator.shuffle
