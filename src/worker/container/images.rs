//! Gets images for tasks. Tasks that need the same image at the same time share one pull.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::executor::NodeInfo;
use crate::executor::pool::{Limits, Pool};
use crate::image::{LayerJob, Layers, Lease, Store, decode_error};
use crate::oci::bundle::IMAGES_DIR;
use crate::oci::job::Job;
use crate::shim::ShimHandle;
use skep_base::image::error::PullError;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::object::{ContainerSpec, Sensitive, Task};
use skep_base::types::workload::image::{self, without_digest};
use skep_base::types::workload::pushed;
use skep_transport::manager_slot::ManagerSlot;
use skep_transport::pushed::Pushed;

pub struct Images {
    pub store: Store,
    pub pool: Pool,
    /// A pull has failed for lack of space, so unused images should be deleted now.
    pub lacks_space: AtomicBool,
    fetches: Mutex<Vec<Weak<Fetch>>>,
    manager: ManagerSlot,
    /// Woken when a fetch has news.
    wake: Wake,
}

/// A search for an image, in the store and then in its registry. It is given up when nobody holds it any more.
pub struct Fetch {
    name: String,
    credentials: Sensitive,
    /// The digest of an image that comes from the managers.
    pushed: Option<String>,
    progress: Mutex<Progress>,
}

#[derive(Clone)]
pub enum Progress {
    /// With a message for the task's status.
    Pulling(String),
    Done(Result<Arc<Fetched>, String>),
}

pub struct Fetched {
    pub image: Lease,
    /// For the task's status, if the registry has refused the pull.
    pub warning: Option<String>,
}

impl Images {
    pub fn new(node: &NodeInfo, shim: ShimHandle, wake: Wake) -> Self {
        Self {
            store: Store::new(node.data_dir.join(IMAGES_DIR), Box::new(shim)),
            manager: node.manager.clone(),
            pool: Pool::new("pull", PULLS),
            lacks_space: AtomicBool::new(false),
            fetches: Mutex::default(),
            wake,
        }
    }

    /// Does not wait. The registry is asked unless the node has the image, and it is pinned or its task is a restart.
    pub fn fetch(self: &Arc<Self>, task: &Task, spec: &ContainerSpec) -> Arc<Fetch> {
        let pushed = pushed::digest_of(task).map(str::to_owned);
        let new = |progress| {
            Arc::new(Fetch {
                name: spec.image.clone(),
                credentials: spec.registry_auth.clone(),
                pushed: pushed.clone(),
                progress: Mutex::new(progress),
            })
        };
        if (image::is_restart(task) || image::is_pinned(&spec.image))
            && let Some(image) = self.store.find(&spec.image)
        {
            return new(Progress::Done(Ok(Arc::new(Fetched { image, warning: None }))));
        }
        let mut fetches = lock(&self.fetches);
        fetches.retain(|fetch| fetch.upgrade().is_some_and(|fetch| matches!(fetch.progress(), Progress::Pulling(_))));
        let is_same = |fetch: &Arc<Fetch>| {
            fetch.name == spec.image && fetch.credentials == spec.registry_auth && fetch.pushed == pushed
        };
        if let Some(fetch) = fetches.iter().filter_map(Weak::upgrade).find(is_same) {
            return fetch;
        }
        let fetch = new(Progress::Pulling(format!("pulling {}", without_digest(&spec.image))));
        let images = self.clone();
        let weak = Arc::downgrade(&fetch);
        fetches.push(weak.clone());
        self.pool.submit(&spec.image, move || images.pull(&weak));
        fetch
    }

    fn pull(&self, fetch: &Weak<Fetch>) {
        let Some((name, credentials, pushed)) =
            fetch.upgrade().map(|it| (it.name.clone(), it.credentials.clone(), it.pushed.clone()))
        else {
            return;
        };
        let publish = |progress| {
            for (fetch, progress) in fetch.upgrade().into_iter().zip([progress]) {
                *lock(&fetch.progress) = progress;
            }
            self.wake.wake();
        };
        let shown = Mutex::new(monotonic());
        let progress = |text: &str| {
            let mut shown = lock(&shown);
            if monotonic().since(*shown) >= PROGRESS_INTERVAL {
                *shown = monotonic();
                publish(Progress::Pulling(format!("pulling {}: {text}", without_digest(&name))));
            }
            fetch.strong_count() > 0
        };
        let pulled = match &pushed {
            Some(digest) => Pushed::new(self.manager.clone(), digest)
                .and_then(|source| self.store.pull_pushed(&name, source, &progress)),
            None => self.store.pull(&name, &credentials, &progress),
        };
        self.lacks_space.fetch_or(pulled.as_ref().is_err_and(|error| error.is_out_of_space()), Ordering::Relaxed);
        let refusal = pulled.as_ref().err().filter(|error| !matches!(error, PullError::Unreachable(_)));
        let warning = refusal.map(|error| image::own_copy_warning(&error.to_string()));
        // The node's copy of a tag serves while the registry does not.
        let pulled = pulled.or_else(|error| match error {
            _ if pushed.is_some() => Err(error),
            PullError::Unreachable(_) => self.store.find_substitute(&name).ok_or(error),
            _ => self.store.find(&name).ok_or(error),
        });
        publish(Progress::Done(
            pulled
                .map(|image| Arc::new(Fetched { image, warning }))
                .map_err(|error| format!("cannot pull {}: {error}", without_digest(&name))),
        ));
    }
}

impl Fetch {
    pub fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }
}

impl Layers for ShimHandle {
    fn run(&self, job: &LayerJob) -> io::Result<u64> {
        self.run_job(&Job::Layer(job.clone())).map_err(decode_error)
    }
}

const PULLS: Limits = Limits { recent: 3, threads: 8 };
/// Each new message is a write to the swarm's log for every task that waits.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
