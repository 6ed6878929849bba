"""The jobs. Their `App` is created once, outside the factory."""

from collections.abc import Iterator

from flask import Flask, current_app

from shampoo_queue import App, Job

app = App()
_web: Flask


def init_app(web: Flask) -> None:
    """Choose the Flask application that the jobs run in. Each test can pass one with its own configuration."""
    global _web
    _web = web


@app.worker.middleware
def use_app_context(_job: Job) -> Iterator[None]:
    with _web.app_context():
        yield


@app.job
def greet(name: str) -> str:
    return f"{current_app.config['GREETING']}, {name}"
