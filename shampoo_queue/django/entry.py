"""The app that `manage.py shampoo_work` passes to `shampoo work`, which may import it in further processes."""

from shampoo_queue.cli.invocation import current
from shampoo_queue.django.compat import DJANGO_API
from shampoo_queue.django.execution import Selection, build_app, set_up_django
from shampoo_queue.django.sweep_hooks import add_sweep_hooks

set_up_django()
_selection = Selection.from_environment()
_backend = DJANGO_API.backends[_selection.alias]
app = build_app(_backend, _selection.queue_names, _selection.concurrency)
add_sweep_hooks(app.worker, _backend, current().profiles, burst=_selection.burst)
