"""The outbox for Django. It also serves a site that has not installed our app."""
