"""The dashboard under ``/ui`` and the tool catalogue at ``/tools``. Every page works without JavaScript."""

from __future__ import annotations

from functools import partial

from starlette.routing import BaseRoute, Route

from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui import actions, batches, views
from shampoo_queue.server.ui.catalogue import show_catalogue
from shampoo_queue.server.ui.login import SIGN_IN_PATH, Login
from shampoo_queue.server.ui.outcomes import RESULT_PATH
from shampoo_queue.server.ui.rendering import HOME_PATH, redirect, serve_static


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
        Route(HOME_PATH, view(views.show_overview)),
        Route("/ui", view(views.show_overview)),
        Route("/ui/tools", login.limit_public(show_catalogue, cost=10)),
        Route("/ui/failures", view(views.show_failures)),
        Route("/ui/kinds", view(views.show_kinds)),
        Route("/ui/schedules", view(views.show_schedules)),
        Route("/ui/bulk/{action}", view(views.confirm_bulk)),
        Route(RESULT_PATH, view(views.show_result)),
        Route("/ui/jobs", view(views.show_jobs)),
        Route("/ui/jobs/{job_id}", view(views.show_job)),
        Route("/ui/jobs/{job_id}/log", view(views.show_log)),
        Route("/ui/batches", view(batches.show_batches)),
        Route("/ui/batches/{batch_id}", view(batches.show_batch)),
        Route("/ui/lanes", view(views.show_lanes)),
        Route("/ui/lanes/{lane_id}", view(views.show_lane)),
        Route("/ui/plans", view(views.show_plans)),
        Route("/ui/plans/{name}", view(views.show_plan)),
        Route("/ui/workers", view(views.show_workers)),
        Route("/ui/history", view(views.show_history)),
        Route("/ui/principals", view(views.show_principals)),
        Route("/ui/jobs/{job_id}/{action}", action(partial(actions.update_job, service)), methods=["POST"]),
        Route("/ui/batches/{batch_id}/{action}", action(batches.update_batch), methods=["POST"]),
        Route("/ui/lanes/{lane_id}/{action}", action(actions.update_lane), methods=["POST"]),
        Route("/ui/bulk/{action}", action(actions.update_jobs), methods=["POST"]),
        Route("/ui/kinds", action(actions.update_kind), methods=["POST"]),
        Route("/ui/tokens/{token_id}/revoke", action(actions.revoke_token), methods=["POST"]),
        Route(SIGN_IN_PATH, login.sign_in, methods=["GET", "POST"]),
        Route("/ui/sign-out", view(login.sign_out), methods=["POST"]),
        Route("/ui/static/{name}", login.limit_public(serve_static)),
        Route("/ui/{rest:path}", view(views.show_not_found)),
    ]
