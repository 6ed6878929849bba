"""Varied names, payloads and errors, which are the same in every run."""

import json
import random
from collections.abc import Iterator
from typing import Any

from shampoo_queue import AttemptError

WORDS = ("invoice", "größe", "請求書", "résumé", "отчёт", "thumbnail", "sync.crm", "e-mail", "ایمیل", "📦")
JOBS_PER_PROJECT = 200
KINDS_PER_PROJECT = 5
ERRORS = (
    ("TimeoutError", "no answer from db-{} after 30 s"),
    ("KeyError", "'customer_{}'"),
    ("ValueError", "ungültige Größe: {} × 3"),
    ("HTTPError", "503 from https://api.example/orders/{}"),
)


class Inputs:
    """The inputs of a profile with `size` jobs. The numbers of projects, kinds and queues grow with it."""

    def __init__(self, size: int) -> None:
        self.random = random.Random(size)
        self.projects = self.make_names(max(2, size // JOBS_PER_PROJECT))
        kinds = self.make_names(KINDS_PER_PROJECT + len(self.projects))
        self.queues = [(each, kind) for each in self.projects for kind in self.random.sample(kinds, KINDS_PER_PROJECT)]

    def make_names(self, count: int) -> list[str]:
        """Return different names, in several scripts."""
        return [f"{self.random.choice(WORDS)}-{number}" for number in range(count)]

    def make_text(self) -> str:
        """Return text of mostly about 100 bytes, and now and then of several kilobytes."""
        words = min(1_000, round(self.random.lognormvariate(2.3, 1.2)))
        return " ".join(self.random.choices(WORDS, k=1 + words))

    def make_payload(self) -> str:
        """Return a JSON object on one line."""
        return json.dumps({"id": self.random.getrandbits(40), "text": self.make_text()}, ensure_ascii=False)

    def make_jobs(self, count: int, **options: Any) -> Iterator[dict[str, Any]]:
        """Yield the arguments of jobs, spread over all queues unless `options` name a project or a kind."""
        for _ in range(count):
            project, kind = self.random.choice(self.queues)
            yield {"project": project, "kind": kind, "payload": self.make_payload(), **options}

    def make_error(self) -> AttemptError:
        """Return an error with one of a few causes."""
        name, message = self.random.choice(ERRORS)
        return AttemptError(name, message.format(self.random.randrange(10_000)), self.make_text())
