import pytest

from seatrial.engine.template import templates


@pytest.fixture(scope="module")
def one_template(engine):
    """Keep the template from one run in this process to the next."""
    with templates.kept():
        yield
