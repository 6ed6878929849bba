"""The application factory."""

from flask import Flask

from . import jobs


def create_app(config: dict[str, str] | None = None) -> Flask:
    web = Flask(__name__)
    web.config["GREETING"] = "Hello"
    web.config.from_mapping(config)
    jobs.init_app(web)

    @web.post("/greet/<name>")
    def greet(name: str) -> dict[str, str]:
        return {"job_id": jobs.greet.enqueue(name).job_id}

    return web
