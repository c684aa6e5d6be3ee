"""The settings of one run of `.ci/run`, which its journal stores."""

import dataclasses


@dataclasses.dataclass(frozen=True, kw_only=True)
class Settings:
    """A resumed run has the same settings, and the same files."""

    paths: list[str]
    seed: int | None  # None runs all cases.
    long_runs: list[str]
    is_release: bool
    checkout_hash: str
    last_failures: list[str]
    changed_tests: list[str]  # the directories and files that test what has changed
    unchanged_runs: list[str]  # the long runs whose quick tests are omitted

    @property
    def is_whole(self) -> bool:
        """Whether it runs `make demo`, `make test` and the main queue."""
        return not self.paths and not self.long_runs

    @property
    def has_budget(self) -> bool:
        return self.is_whole and not self.is_release and self.seed is not None
