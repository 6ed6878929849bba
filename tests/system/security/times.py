"""Whether two requests take equally long: asked by turns on one connection, judged by ranks, on whatever machine."""

from __future__ import annotations

import math
import random
import re
import socket
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

CRITICAL = 4.0  # standard deviations of the rank sum; equal times go beyond them in one of 16,000 comparisons
SHIFT = math.log(1.05)
_LENGTH = re.compile(rb"content-length: (\d+)")


@dataclass(frozen=True)
class Compared:
    """Two arms of the same size: their medians in microseconds, and how far their ranks are apart."""

    samples: int
    medians: tuple[float, float]
    deviation: float
    power: float  # the share of such comparisons that would find one arm 5 % slower

    @property
    def alike(self) -> bool:
        return abs(self.deviation) < CRITICAL

    def __str__(self) -> str:
        one, other = self.medians
        return f"{one:.1f} and {other:.1f} µs, {self.deviation:+.1f} deviations, power {self.power:.2f}"


def deviation(differences: Sequence[float]) -> float:
    """Give Wilcoxon's signed rank sum in standard deviations from what it is when neither arm is slower."""
    ranked = sorted(filter(None, differences), key=abs)
    count, above = len(ranked), sum(rank for rank, one in enumerate(ranked, 1) if one > 0)
    return (above - count * (count + 1) / 4) / math.sqrt(count * (count + 1) * (2 * count + 1) / 24)


def answered(connection: socket.socket) -> bytes:
    """Read one answer to its end, and give its body."""
    answer = b""
    while True:
        answer += connection.recv(65_536)
        head, blank, body = answer.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if blank and length and len(body) == int(length[1]):
            return body


def compare(port: int, samples: int, arms: Sequence[Callable[[], bytes]]) -> Compared:
    """Time pairs of requests, which of the two comes first left to chance. Both must hear the same."""
    chance, took, heard = random.Random(samples), (list[int](), list[int]()), set[bytes]()
    with socket.create_connection(("127.0.0.1", port), 60) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(samples):
            for arm in chance.sample((0, 1), 2):
                request = arms[arm]()
                began = time.perf_counter_ns()
                connection.sendall(request)
                body = answered(connection)
                took[arm].append(time.perf_counter_ns() - began)
                heard.add(body)
    assert len(heard) == 1, heard
    return judged(took, chance)


def judged(took: Sequence[Sequence[int]], chance: random.Random) -> Compared:
    """Compare paired times. The power is found by drawing from these very pairs, one arm made 5 % slower."""
    ratios = [math.log(one / other) for one, other in zip(*took, strict=True)]
    found = [deviation([ratio + SHIFT for ratio in chance.choices(ratios, k=len(ratios))]) for _ in range(100)]
    one, other = (statistics.median(arm) / 1_000 for arm in took)
    return Compared(len(ratios), (one, other), deviation(ratios), sum(each > CRITICAL for each in found) / 100)
