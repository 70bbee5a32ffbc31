//! Tests of `start` and `stop`.
