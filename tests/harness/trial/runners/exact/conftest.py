from tests.harness.environments.exact.conftest import one_template as one_template
