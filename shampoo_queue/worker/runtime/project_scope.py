"""Choose the projects that a worker claims from in one profile, and warn of the jobs that this leaves waiting."""

from collections.abc import Collection
from contextlib import suppress

from shampoo_queue.client import Client
from shampoo_queue.client.environment import DEFAULT_NAME
from shampoo_queue.contract.errors import ShampooError, ToolError
from shampoo_queue.operations.queries.scope import find_grants
from shampoo_queue.operations.reports.unserved import list_unserved
from shampoo_queue.worker.telemetry import lifecycle_log, quote

UNTAGGED = ""
MAX_NAMED_PROJECTS = 5


class ProjectScope:
    """The projects of one profile's claims.

    An app that names no project creates its jobs in `default`. If its principal has that project, the other grants
    probably belong to other applications, so the worker skips them. Any other principal serves all its grants.

    Args:
        projects: The projects that the worker was given, or None for all that the grants cover.
        is_unnamed: Whether this is the worker of an app that names no project.
        own_project: The project in which the worker's connection creates jobs.

    Attributes:
        grants: The principal's grants when they were last read, or None before that.
        knows_all_grants: False if there are over 1,000. ``grants`` then has only `*` and the worker's own projects.
    """

    def __init__(self, client: Client, projects: tuple[str, ...] | None, is_unnamed: bool, own_project: str) -> None:
        self.grants: set[str] | None = None
        self.knows_all_grants = True
        self._client = client
        self._given = projects
        self._is_unnamed = is_unnamed
        self._own = tuple(dict.fromkeys((DEFAULT_NAME, own_project, UNTAGGED)))
        self._waiting: set[tuple[str, str]] = set()  # each kind and project that the latest check found unserved

    @property
    def projects(self) -> tuple[str, ...] | None:
        """The projects to claim from, or None for all. Until the grants are known, this is the narrower choice."""
        if self._is_unnamed and (self.grants is None or DEFAULT_NAME in self.grants):
            return self._own
        return self._given

    def read_grants(self) -> set[str]:
        """Read the principal's grants again, and return them."""
        wanted = self._own if self._is_unnamed else self._given or ()
        found, self.knows_all_grants = self._client.execute(find_grants(self._client.caller, wanted))
        self.grants = set(found)
        return self.grants

    def resolve(self) -> tuple[str, ...] | None:
        """Return `projects`, after reading the grants if it depends on them and they are not known yet."""
        if self._is_unnamed and self.grants is None:
            try:
                self.read_grants()
            except ToolError as error:
                error.outcome_unknown = False  # or the worker would resend this read in place of its claim
                raise
        return self.projects

    def warn_of_skipped_jobs(self, kinds: Collection[str]) -> None:
        """Warn when jobs of these kinds begin to wait in a project that the worker skips and nobody serves."""
        grants = self.grants or set()
        has_others = grants.difference(self._own) or not self.knows_all_grants
        if not (self._is_unnamed and DEFAULT_NAME in grants and has_others):
            return
        with suppress(ShampooError):  # the next check tries again
            unserved = self._client.execute(list_unserved(self._client.caller))
            waiting = {
                (entry["kind"], project)
                for entry in unserved
                for project in entry["projects"]
                if entry["kind"] in kinds and project not in self._own
            }
            for kind in sorted({kind for kind, _project in waiting - self._waiting}):
                _warn(kind, sorted(project for each, project in waiting if each == kind))
            self._waiting = waiting


def is_several(projects: Collection[str] | None) -> bool:
    """Return whether a worker's projects, where None means all, are more than one."""
    return projects is None or len(projects) > 1


def _warn(kind: str, projects: list[str]) -> None:
    names = ", ".join(map(quote, projects[:MAX_NAMED_PROJECTS]))
    if len(projects) > MAX_NAMED_PROJECTS:
        names += f" and {len(projects) - MAX_NAMED_PROJECTS} more"
    lifecycle_log.warning(
        "jobs of kind %s wait in a project that this worker skips and nobody serves: %s. If they are this "
        'application\'s, as with a project for each tenant, create it with App(projects=["*"])',
        quote(kind),
        names,
    )
