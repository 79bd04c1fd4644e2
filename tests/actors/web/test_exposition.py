"""Tests the two text formats for metrics, including the escaping of label values."""

from __future__ import annotations

import pytest

from swarm.actors.meters import Histogram
from swarm.actors.web.exposition import (
    INFO,
    MetricFamily,
    format_label,
    make_counter,
    make_family_by_label,
    make_gauge,
    make_histogram,
    render_metrics,
    wants_openmetrics,
)


def make_families() -> list[MetricFamily]:
    sizes = Histogram((0.5, 1.0))
    for value in (0.1, 0.5, 0.7, 9.0):
        sizes.observe(value)
    return [
        make_gauge("a_bytes", "Size.", 1.5, "bytes"),
        make_counter("b", "Count.", 3),
        MetricFamily("c", INFO, "About.", (("_info", format_label("x", 'a"b\\c\nd'), 1),)),
        make_histogram("d_seconds", "Times.", sizes),
        make_family_by_label("gauge", "e", "Nothing yet.", "x", []),
    ]


def test_openmetrics_output_has_units_and_eof_marker() -> None:
    assert render_metrics(make_families(), openmetrics=True) == (
        "# TYPE a_bytes gauge\n# UNIT a_bytes bytes\n# HELP a_bytes Size.\na_bytes 1.5\n"
        "# TYPE b counter\n# HELP b Count.\nb_total 3\n"
        '# TYPE c info\n# HELP c About.\nc_info{x="a\\"b\\\\c\\nd"} 1\n'
        "# TYPE d_seconds histogram\n# UNIT d_seconds seconds\n# HELP d_seconds Times.\n"
        'd_seconds_bucket{le="0.5"} 2\nd_seconds_bucket{le="1.0"} 3\nd_seconds_bucket{le="+Inf"} 4\n'
        "d_seconds_count 4\nd_seconds_sum 10.3\n"
        "# EOF\n"
    )


def test_plain_text_format_names_families_after_their_samples() -> None:
    text = render_metrics(make_families(), openmetrics=False)
    assert "# HELP b_total Count.\n# TYPE b_total counter\nb_total 3\n" in text
    assert "# TYPE c_info gauge\n" in text
    assert "UNIT" not in text and "EOF" not in text and text.endswith("d_seconds_sum 10.3\n")


@pytest.mark.parametrize(
    ("accept", "openmetrics"),
    [
        ("", False),
        ("*/*", False),
        ("text/plain", False),
        ("application/openmetrics-text", True),
        ("application/openmetrics-text;version=1.0.0;q=0.6,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", True),
        ("application/openmetrics-text;q=0.4, text/plain;q=0.5", False),
        ("application/openmetrics-text;q=0", False),
        ("application/openmetrics-text;q=x", False),
    ],
)
def test_accept_header_selects_format(accept: str, openmetrics: bool) -> None:
    assert wants_openmetrics(accept) is openmetrics
