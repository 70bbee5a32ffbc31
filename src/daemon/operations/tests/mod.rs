//! Tests of task records and their exclusion.
