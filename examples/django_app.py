"""A Django project in one file that sends a welcome email after a sign-up commits. See README.md for the commands."""

import os
import secrets

import django
from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import execute_from_command_line
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shampoo_queue import App

# A real project has a settings module instead; see README.md.
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ.get("DATABASE", "db.sqlite3")}},
    EMAIL_BACKEND="django.core.mail.backends.console.EmailBackend",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=secrets.token_urlsafe(),
)
django.setup()

User = get_user_model()
app = App()


@app.job
def send_welcome(user_id: int) -> None:
    User.objects.get(pk=user_id).email_user("Welcome", "Thanks for signing up.")


def sign_up(request: HttpRequest) -> JsonResponse:
    email = request.POST.get("email")
    if not email:
        return JsonResponse({"error": "post an email address"}, status=400)
    with transaction.atomic():
        user, created = User.objects.get_or_create(username=email, email=email)
        if created:
            # Any earlier, and a worker could look for a user that is not committed yet, or never will be.
            transaction.on_commit(lambda: send_welcome.enqueue(user.pk))
    return JsonResponse({"user_id": user.pk})


urlpatterns = [path("sign-up", sign_up)]

if __name__ == "__main__":
    execute_from_command_line()
