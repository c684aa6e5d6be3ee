"""Shows a search: its progress, its last screen and its reports."""
