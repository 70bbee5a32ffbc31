//! An empty library. The benchmarks have a package of their own, so that test builds do not compile their dependencies.
