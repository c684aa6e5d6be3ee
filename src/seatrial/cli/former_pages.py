"""The page names of earlier releases, each with the pages that now have its contents."""

from typing import Final

FORMER_PAGES: Final = {
    "1-install": "start/install",
    "choose": "index",
    "client-programs": "guides/connect-a-client",
    "drivers": "guides/write-a-driver",
    "environments": "index",
    "etcd-bug": "guides/named-systems",
    "examples": "reference/pytest-examples",
    "extending": "guides/own-model",
    "first-run": "guides/inject-faults",
    "grpc": "guides/connect-a-client",
    "hosts": "start/install",
    "how-to": "guides/inject-faults guides/search-and-ci guides/named-systems start/ci guides/check-history index "
    "server/running",
    "load": "guides/inject-faults",
    "machine-faults": "guides/inject-faults",
    "plans": "concepts/how-a-run-works",
    "process-faults": "concepts/fault-reach",
    "quick-reference": "guides/pytest",
    "reading-from-followers": "server/follower-reads",
    "reference": "reference/cli reference/pytest-plugin reference/systems reference/workloads reference/outcomes "
    "reference/faults reference/histories reference/files",
    "search": "guides/search-and-ci",
    "server-design": "server/design",
    "simulator": "server/simulation",
    "sql-databases": "guides/named-systems",
    "testing-with-pytest": "guides/pytest",
    "testing-your-own-cluster": "start/describe",
    "tutorial/1-first-trial": "guides/inject-faults",
    "tutorial/2-reading-a-report": "start/report",
    "tutorial/3-finding-a-real-bug": "guides/named-systems",
    "tutorial/4-your-own-system": "start/describe",
    "tutorial/5-your-own-program-in-the-simulator": "guides/simulate-asyncio",
    "vocabulary": "concepts/glossary",
    "your-application": "guides/kafka-application",
    "your-own-system": "start/describe",
    "zoo": "reference/known-bugs",
}
