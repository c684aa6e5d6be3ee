"""Tests an application that answers requests and stores their effects in a database."""
