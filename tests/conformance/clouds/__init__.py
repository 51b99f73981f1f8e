"""Local doubles of cloud APIs, and the tests that need more than one poll of them."""

import pytest

pytest.register_assert_rewrite("clouds.harness")
