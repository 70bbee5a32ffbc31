//! A node without processes, for tests of commands.
