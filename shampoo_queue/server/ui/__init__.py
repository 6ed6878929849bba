"""The dashboard under ``/ui`` and the tool catalogue at ``/tools``. Every page works without JavaScript."""

from functools import partial

from starlette.routing import BaseRoute, Route

from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui.catalogue import show_catalogue
from shampoo_queue.server.ui.login import SIGN_IN_PATH, Login
from shampoo_queue.server.ui.outcomes import RESULT_PATH
from shampoo_queue.server.ui.pages import (
    batches,
    bulk,
    failures,
    inbox,
    job,
    job_list,
    kinds,
    lanes,
    lists,
    overview,
    plans,
    principals,
)
from shampoo_queue.server.ui.rendering import HOME_PATH, redirect, serve_static, show_not_found


def build_routes(service: ToolService) -> list[BaseRoute]:
    """Return the dashboard's routes."""
    login = Login(service)
    view = login.protect_view
    action = login.protect_action
    return [
        Route("/", lambda request: redirect(request, HOME_PATH)),
        Route("/tools", login.limit_public(show_catalogue, cost=10)),
        # The dashboard links only to paths under `/ui/`, because a proxy may forward nothing else. That is why the
        # catalogue is served at `/ui/tools` too.
        Route(HOME_PATH, view(overview.show_overview)),
        Route("/ui", view(overview.show_overview)),
        Route("/ui/tools", login.limit_public(show_catalogue, cost=10)),
        Route("/ui/failures", view(failures.show_failures)),
        Route("/ui/inbox", view(inbox.show_inbox)),
        Route("/ui/inbox/next", view(inbox.open_next)),
        Route("/ui/kinds", view(kinds.show_kinds)),
        Route("/ui/schedules", view(lists.show_schedules)),
        Route("/ui/bulk/{action}", view(bulk.confirm_bulk)),
        Route(RESULT_PATH, view(bulk.show_result)),
        Route("/ui/jobs", view(job_list.show_jobs)),
        Route("/ui/jobs/{job_id}", view(job.show_job)),
        Route("/ui/jobs/{job_id}/log", view(job.show_log)),
        Route("/ui/jobs/{job_id}/saved", view(job.show_saved)),
        Route("/ui/batches", view(batches.show_batches)),
        Route("/ui/batches/{batch_id}", view(batches.show_batch)),
        Route("/ui/lanes", view(lanes.show_lanes)),
        Route("/ui/lanes/{lane_id}", view(lanes.show_lane)),
        Route("/ui/plans", view(plans.show_plans)),
        Route("/ui/plans/{name}", view(plans.show_plan)),
        Route("/ui/workers", view(lists.show_workers)),
        Route("/ui/history", view(lists.show_history)),
        Route("/ui/principals", view(principals.show_principals)),
        Route("/ui/jobs/{job_id}/{action}", action(partial(job.update_job, service)), methods=["POST"]),
        Route("/ui/jobs/{job_id}/{action}/{event}", action(inbox.send_message), methods=["POST"]),
        Route("/ui/batches/{batch_id}/{action}", action(batches.update_batch), methods=["POST"]),
        Route("/ui/lanes/{lane_id}/{action}", action(lanes.update_lane), methods=["POST"]),
        Route("/ui/bulk/{action}", action(bulk.update_jobs), methods=["POST"]),
        Route("/ui/kinds", action(kinds.update_kind), methods=["POST"]),
        Route("/ui/schedules", action(lists.update_schedule), methods=["POST"]),
        Route("/ui/tokens/{token_id}/revoke", action(principals.revoke_token), methods=["POST"]),
        Route(SIGN_IN_PATH, login.sign_in, methods=["GET", "POST"]),
        Route("/ui/sign-out", view(login.sign_out), methods=["POST"]),
        Route("/ui/static/{name}", login.limit_public(serve_static)),
        Route("/ui/{rest:path}", view(show_not_found)),
    ]
