//! The options of one deploy.

use super::wait::WaitOptions;
use crate::stack::images::PullPolicy;

/// How a stack is deployed.
pub struct RolloutOptions {
    /// The services that the files no longer have are removed.
    pub prunes: bool,
    /// The tasks of all services are replaced, also if nothing has changed.
    pub recreates: bool,
    /// The plan is shown, and nothing is written.
    pub is_dry_run: bool,
    /// Whether new volumes are pinned even if some node does not answer. That node may have a volume of the same name.
    pub skips_silent_nodes: bool,
    /// The user is not asked before a service leaves its data behind, or a route loses one of its protections.
    pub assumes_yes: bool,
    /// The deploy returns after its writes, and waits for no task.
    pub is_detached: bool,
    pub wait: WaitOptions,
    /// The services get the logins that `docker login` has stored.
    pub sends_registry_auth: bool,
    /// Says which tags are resolved to digests. With `None`, the `pull_policy` of each service decides.
    pub pull_policy: Option<PullPolicy>,
    /// Whether the stack's data is backed up before anything changes. With `None`, a protected stack decides by its plan.
    pub backs_up: Option<bool>,
    /// A deploy that fails is undone, if something has got worse.
    pub rolls_back: bool,
    /// Whether new tasks must keep running for their monitor period. If so, the first failed task ends the deploy.
    pub stays_up: bool,
}
