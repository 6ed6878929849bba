"""A backend for Django's task API, and an app that adds system checks and `manage.py shampoo_work`."""

from shampoo_queue.django.backend import ShampooBackend
from shampoo_queue.django.policies import TaskOptions, task_options

__all__ = ["ShampooBackend", "TaskOptions", "task_options"]
