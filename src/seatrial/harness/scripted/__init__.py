"""The errors, waits and records of a test that a program directs, such as a scenario or an application check."""
