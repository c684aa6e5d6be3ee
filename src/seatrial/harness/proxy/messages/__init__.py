"""Message filters on the links of any system: the readers that find messages, and the rules that act on them."""
