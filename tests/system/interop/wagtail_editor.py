"""Upload, publish and copy through Wagtail's admin, and print the responses' statuses as JSON.

It runs in the `wagtail` environment, through `manage.py shell`.
"""

import io
import json

from django.contrib.auth.models import User
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import Client
from PIL import Image
from wagtail.models import Page

ROUNDS = 10

browser = Client(raise_request_exception=False, SERVER_NAME="localhost")
browser.force_login(User.objects.create_superuser("editor"))
home = Page.objects.get(depth=2)
statuses = []

for n in range(ROUNDS):
    picture = io.BytesIO()
    Image.new("RGB", (50 + n, 50)).save(picture, "PNG")
    image = {"title": f"Image {n}", "file": SimpleUploadedFile(f"{n}.png", picture.getvalue())}
    document = {"title": f"Document {n}", "file": SimpleUploadedFile(f"{n}.txt", b"text %d" % n)}
    page = {"title": f"Page {n}", "slug": f"page-{n}", "action-publish": "1"}
    copy = {"new_title": f"Copy {n}", "new_slug": f"copy-{n}", "new_parent_page": home.id, "publish_copies": "on"}

    statuses.append(browser.post("/admin/images/add/", image).status_code)
    statuses.append(browser.post("/admin/documents/add/", document).status_code)
    statuses.append(browser.post(f"/admin/pages/add/home/homepage/{home.id}/", page).status_code)
    published = Page.objects.get(slug=page["slug"])
    statuses.append(browser.post(f"/admin/pages/{published.id}/copy/", copy).status_code)

print(json.dumps(statuses))
