"""A backend for Django's task API, and an app that adds system checks and `manage.py shampoo_work`."""

from shampoo_queue.django.backend import ShampooBackend

__all__ = ["ShampooBackend"]
