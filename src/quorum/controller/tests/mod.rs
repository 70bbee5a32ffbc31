//! Tests of the controller, which decides by a majority of three voters which node is Primary. `world` simulates a
//! whole cluster in virtual time, `scenarios` has the tests that run in it, such as the death of the Primary, and
//! `fixtures` has values that unit tests share.

pub(super) mod fixtures;
mod scenarios;
pub(super) mod world;
