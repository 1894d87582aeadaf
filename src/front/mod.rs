//! The interfaces for people and their tools: the command line, the Docker API, stack files and the status page.

pub mod cli;
pub(crate) mod docker_api;
pub(crate) mod stack;
pub(crate) mod syntax;
pub(crate) mod web;
