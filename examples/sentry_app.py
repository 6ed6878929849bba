"""An app whose failures go to Sentry. See README.md for the commands."""

from examples.sentry_reporting import report_to_sentry
from shampoo_queue import App

app = App()
report_to_sentry(app)


@app.job(max_attempts=1, runs_in="process")
def divide(dividend: int, divisor: int) -> float:
    return dividend / divisor


if __name__ == "__main__":
    print(divide.enqueue(1, 0).job_id)
