"""A schemathesis hook that shortens blocking queries, which would otherwise wait for 30 s."""

import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    if isinstance(case.query, dict) and "index" in case.query:
        case.query.setdefault("wait", "10ms")
