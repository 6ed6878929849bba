"""Declares a task that the app's tasks module does not import."""

from tests.django.helpers import api


@api.task
def greet() -> str:
    return "hello"


urlpatterns: list[object] = []
