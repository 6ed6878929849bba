"""The worker's module, which imports every module that declares jobs."""

from .jobs import app
from .website import create_app

# As a startup hook, the factory also runs in the child processes of runs_in="process".
app.worker.on_startup(create_app)
