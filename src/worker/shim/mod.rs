//! The parent process of a node's tasks, and the executor that talks to it.
