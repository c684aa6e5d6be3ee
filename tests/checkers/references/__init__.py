"""Short, slow definitions of what each checker decides, with random histories. They share no code with the checkers."""
