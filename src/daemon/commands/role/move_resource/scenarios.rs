//! Tests of `move`.
