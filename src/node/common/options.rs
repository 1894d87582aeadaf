//! What a node is started with besides its [`Config`](crate::node::Config).

use std::sync::Arc;

use crate::executor::Executor;
use crate::net::Pages;
use crate::types::object::GenericResource;

/// How a node runs tasks. The default runs none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// What runs tasks here. Each has a name of its own.
    pub executors: Vec<Arc<dyn Executor>>,
    /// What tasks can reserve besides processors and memory.
    pub generic_resources: Vec<GenericResource>,
    /// Answers the requests for the status page.
    pub(crate) pages: Option<Pages>,
    /// The address to advertise was picked from the machine's, and not given. A worker then leaves the choice to the managers.
    pub(crate) is_advertise_guessed: bool,
}

impl Options {
    /// Adds an executor.
    #[must_use]
    pub fn with_executor(mut self, executor: impl Executor + 'static) -> Self {
        self.executors.push(Arc::new(executor));
        self
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let executors: Vec<&str> = self.executors.iter().map(|executor| executor.name()).collect();
        f.debug_struct("Options")
            .field("executors", &executors)
            .field("generic_resources", &self.generic_resources)
            .finish_non_exhaustive()
    }
}
