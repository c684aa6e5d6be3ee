site_name: Seatrial
site_description: Fault-injection testing for distributed systems
use_directory_urls: false  # pages also open from a local directory

theme:
  name: readthedocs
  highlightjs: false  # it would load scripts from another site
extra_css: [site.css]

markdown_extensions:
  - toc:
      permalink: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: index.md
  - Get started:
      - start/install.md
      - start/first-run.md
      - start/report.md
      - start/rust.md
      - start/etcd-bug.md
  - Concepts:
      - concepts/how-a-run-works.md
      - concepts/environments.md
      - concepts/fault-reach.md
      - concepts/glossary.md
  - A replicated system:
      - guides/your-own-system.md
      - guides/named-systems.md
      - guides/sql-databases.md
      - guides/images.md
      - guides/compose.md
      - guides/maelstrom.md
      - guides/inject-faults.md
      - guides/load.md
      - guides/search-and-ci.md
      - guides/exact-replay.md
      - guides/pytest.md
      - guides/client-programs.md
      - guides/write-a-driver.md
      - guides/extending.md
      - guides/troubleshooting.md
  - A storage engine:
      - guides/explore.md
      - guides/machine-faults.md
      - guides/failpoints.md
      - guides/assertions.md
  - An application:
      - guides/database-application.md
      - guides/kafka-application.md
      - guides/simulate-asyncio.md
  - A history:
      - guides/check-history.md
  - Reference:
      - reference/cli.md
      - reference/scripts.md
      - reference/faults.md
      - reference/support.md
      - reference/workloads.md
      - reference/systems.md
      - reference/histories.md
      - reference/outcomes.md
      - reference/files.md
      - reference/case-files.md
      - reference/pytest-plugin.md
      - reference/quick-reference.md
      - reference/pytest-examples.md
      - reference/python-api.md
      - reference/python-api-scenario.md
      - reference/python-api-sim.md
      - reference/asyncio-support.md
      - reference/applications.md
      - reference/proxy.md
      - reference/known-bugs.md
  - Built-in server:
      - server/running.md
      - server/kafka.md
      - server/clients.md
      - server/divergence.md
      - server/follower-reads.md
      - server/security.md
      - server/securing.md
      - server/members.md
      - server/limits.md
      - server/responses.md
  - Project:
      - project/performance.md
      - project/compatibility.md
