"""The fences of a client's own claims, which keep its late calls from ending a successor's run."""

import itertools
from collections import OrderedDict
from typing import NamedTuple

# The most claims that a client remembers, and as many as one `claim_many` can return. A claim that the client ends is
# forgotten at once, so only those that it abandons can push others out.
MAX_OWN_CLAIMS = 10_000


class _Claim(NamedTuple):
    fence: int
    remembered_at: int


class OwnClaims:
    """Maps a job to the fence of this client's latest claim of it. Threads may share it.

    It has no lock, because a fork could inherit one while it is held.
    """

    def __init__(self) -> None:
        self._claims: OrderedDict[str, _Claim] = OrderedDict()  # oldest first
        self._clock = itertools.count()

    def tick(self) -> int:
        """Return a number that orders this moment among the calls of `remember`."""
        return next(self._clock)

    def find_fence(self, job_id: object) -> int | None:
        """Return the remembered fence for a job ID, which need not be valid."""
        claim = self._claims.get(job_id) if isinstance(job_id, str) else None
        return claim.fence if claim else None

    def remember(self, job_id: str, fence: int) -> None:
        """Record a claim, unless a later one of the job is known. Forget the oldest if there are too many."""
        if fence <= (self.find_fence(job_id) or 0):
            return
        self._claims.pop(job_id, None)
        self._claims[job_id] = _Claim(fence, self.tick())
        if len(self._claims) > MAX_OWN_CLAIMS:
            self._claims.popitem(last=False)

    def forget(self, job_id: str, sent_at: int) -> None:
        """Forget the claim that a call has ended. Keep one that was made after the `tick` ``sent_at``."""
        claim = self._claims.get(job_id)
        if claim and claim.remembered_at < sent_at:
            self._claims.pop(job_id, None)
