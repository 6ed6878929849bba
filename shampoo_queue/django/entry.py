"""The app that `manage.py shampoo_work` passes to `shampoo work`, which may import it in further processes."""

from shampoo_queue.django.compat import DJANGO_API
from shampoo_queue.django.execution import Selection, build_app, set_up_django

set_up_django()
_selection = Selection.from_environment()
_backend = DJANGO_API.backends[_selection.alias]
app = build_app(_backend, _selection.queue_names, _selection.concurrency)
