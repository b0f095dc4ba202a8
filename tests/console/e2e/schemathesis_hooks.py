"""Aims the requests of Schemathesis at a topic and a group that exist, and keeps them from waiting."""

import re

import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    is_request = case.path.endswith("/requests")
    for name in ("topic", "group"):
        # Invalid names stay as they are, and so do some valid ones, which are then not found.
        given = (case.path_parameters or {}).get(name)
        if isinstance(given, str) and re.fullmatch(r"[A-Za-z0-9._-]{1,249}", given) and len(given) != 2:
            case.path_parameters[name] = "answered" if is_request else "fuzzed"
    # A worker answers each request, but not within a drawn microsecond.
    if is_request and isinstance(case.query, dict) and str(case.query.get("timeout"))[:1].isdigit():
        case.query["timeout"] = "8"
    if isinstance(case.query, dict) and case.query.get("follow") in (True, "true"):
        case.query["follow"] = "false"
    if isinstance(case.query, dict) and str(case.query.get("wait"))[:1].isdigit():
        case.query["wait"] = "0"
    wait = case.body.get("wait") if isinstance(case.body, dict) else None
    if (type(wait) in (int, float) and 0 < wait <= 60) or (type(wait) is str and wait[:1].isdigit()):
        case.body["wait"] = 0.01
