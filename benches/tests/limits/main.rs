//! Tests of the release build.

mod slow;
