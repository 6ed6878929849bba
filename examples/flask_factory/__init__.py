"""Jobs for a Flask application factory. See ../README.md for the commands."""
