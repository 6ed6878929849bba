"""An installed app of the Django project under test."""
