"""The run directory, and the reports, explanations and pages that are made from it."""
