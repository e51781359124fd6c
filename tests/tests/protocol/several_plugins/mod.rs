//! Tests of what several plugins have in common.

mod cnm_only;
