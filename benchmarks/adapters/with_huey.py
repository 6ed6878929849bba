"""Huey producer, and the module that its consumer imports."""

from common import URL, handle, produce
from huey import RedisHuey

huey = RedisHuey("bench", url=URL, results=False)
task = huey.task()(handle)

if __name__ == "__main__":
    produce(task)
